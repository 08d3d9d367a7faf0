"""The state of the links that read from a virtual host, as they report it (`bridge.status`).

A report stays in memory after its connection has closed, so that a link that has failed or was
killed is visible. Only a link that stops in an orderly way withdraws its report.

A link from MQTT cannot report to its source, so it reports to its target, with an empty queue name.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING
from weakref import ref

from ...errors import PreconditionFailed
from ...wire.amqp.spec import BridgeStatus
from ..queues import BaseQueue

if TYPE_CHECKING:
    from ..channel import Channel
    from ..connection import Connection
    from ..vhost import VHost

HEALTHY = frozenset({"starting", "running"})
REPORTED_STATES = HEALTHY | {"stalled", "failed", "stopped"}
MAX_TEXT = 1000
"""The number of bytes that are kept of a link's name and error."""
SILENCE_LIMIT = 60_000
"""Milliseconds after which a link with a backlog and without a new report counts as stalled."""
MISSING_QUEUE_RETENTION = 120_000
"""Milliseconds for which the report of a closed connection is kept if its queue is missing."""


@dataclass(slots=True)
class LinkReport:
    """The latest report of one link."""

    state: str
    last_error: str | None
    time: int
    connection: ref[Connection]

    @property
    def is_connected(self) -> bool:
        """Whether the connection that has sent the report is open."""
        connection = self.connection()
        return connection is not None and not connection.closed


@dataclass(slots=True)
class LinkStatus:
    """A link as an operator sees it. The counts are `None` if its queue does not exist."""

    name: str
    vhost: str
    queue: str
    state: str
    """`starting`, `running`, `stalled`, `failed` or `disconnected`."""
    healthy: bool
    last_error: str | None
    backlog: int | None
    oldest_age: float | None
    """The age of the oldest message in seconds, or `None` without a backlog."""


def report(channel: Channel, status: BridgeStatus) -> None:
    """Record a link's report. It replaces those of the queue's disconnected links."""
    with channel.lock:
        channel._ensure_open()
        connection, vhost = channel.connection, channel.vhost
        if status.queue:
            connection.access.check("read", "queue", status.queue)
        else:
            connection.access.check("write", "exchange", status.exchange)
        if status.state not in REPORTED_STATES:
            raise PreconditionFailed(f"unknown link state '{status.state}'")
        _forget_obsolete(vhost)
        for key, other in list(vhost.links.items()):
            is_replaced = status.queue and key[0] == status.queue and not other.is_connected
            if is_replaced or other.connection() is connection:
                del vhost.links[key]
        if status.state != "stopped":
            error = _text(status.last_error) or None
            latest = LinkReport(status.state, error, vhost.now(), ref(connection))
            vhost.links[status.queue, _text(status.link)] = latest


def _text(data: bytes) -> str:
    return bytes(data[:MAX_TEXT]).decode(errors="replace")


def _forget_obsolete(vhost: VHost) -> None:
    limit = vhost.now() - MISSING_QUEUE_RETENTION
    for key, each in list(vhost.links.items()):
        if each.time < limit and key[0] not in vhost.queues and not each.is_connected:
            del vhost.links[key]


def links_of(vhost: VHost) -> list[LinkStatus]:
    """Return the status of each link, ordered by queue. The caller must hold the broker lock."""
    _forget_obsolete(vhost)
    return [_status(vhost, *key, vhost.links[key]) for key in sorted(vhost.links)]


def _status(vhost: VHost, queue_name: str, name: str, latest: LinkReport) -> LinkStatus:
    queue = vhost.queues.get(queue_name)
    state, error, age = latest.state, latest.last_error, _oldest_age(queue)
    silence = vhost.now() - latest.time
    # A link that cannot open its end reports a stall, and disconnects until its next attempt.
    is_gone = state in HEALTHY or (state == "stalled" and silence > SILENCE_LIMIT)
    if is_gone and not latest.is_connected:
        state = "disconnected"
    elif state in HEALTHY and min(silence, age or 0) > SILENCE_LIMIT:
        state, error = "stalled", f"the link has not reported for {silence // 1000} seconds"
    backlog = None if queue is None else queue.message_count + queue.unacked
    seconds = None if age is None else age / 1000
    return LinkStatus(
        name, vhost.name, queue_name, state, state in HEALTHY, error, backlog, seconds
    )


def _oldest_age(queue: BaseQueue | None) -> int | None:
    return None if queue is None or queue.arrivals is None else queue.arrivals.oldest_age()
