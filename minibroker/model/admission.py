"""Decides whether a publish may proceed during an alarm, or if its message may not fit on the disk.

Unlike RabbitMQ's disk alarm, a full data directory blocks only the messages that it would have to
store. Workers that free the disk depend on transient control messages and replies.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ..common.follow_ups import is_retry, is_subtask
from ..errors import PublisherRefused
from ..wire.properties import PERSISTENT, Properties
from .commits import RECORD_OVERHEAD
from .message import build_message
from .queues.paged import IN_MEMORY_ENTRIES

if TYPE_CHECKING:
    from .channel import Channel


class PublishDeferred(PublisherRefused):
    """A network client's message must wait for disk space, and the server's thread cannot wait."""

    size = 0
    """The bytes that the message requires."""
    is_persistent = False
    recheck: Callable[[], bool]
    """Renews the claim for space, and returns whether the wait is over despite the alarm."""
    retry: Callable[[float], object]
    """Publishes the message, given a timeout."""


def is_stored(channel: Channel, exchange: str, routing_key: str, properties: Properties) -> bool:
    """Return whether a message would be written to the data directory."""
    source = channel.exchanges.get(exchange)
    if source is None:
        return False
    route = channel.vhost.router.plan(source, build_message(exchange, routing_key, properties, b""))
    persistent = properties.delivery_mode == PERSISTENT
    return any(
        queue.store is not None
        # A long queue also pages out its transient messages.
        and (persistent or queue.store.stores_transient or queue.message_count >= IN_MEMORY_ENTRIES)
        for queue in route.queues
    ) or (persistent and any(holder.store is not None for holder in route.holders))


def wait_until_admitted(
    channel: Channel,
    size: int,
    properties: Properties,
    stored: Callable[[], bool],
    timeout: float | None,
) -> None:
    """Block until a message with a body of `size` bytes may be published, or the channel closes.

    Requires the broker lock, which is released while waiting.

    Raises:
        PublisherBlocked: The timeout expired.
        PublisherRefused: Waiting would not help.
        PublishDeferred: The server must repeat the publish when the disk has space.
    """
    flow_control, journal, transaction = channel.flow_control, channel.journal, channel._transaction
    size += RECORD_OVERHEAD
    if transaction is not None:
        size += transaction.body_bytes + RECORD_OVERHEAD * len(transaction.published)
    is_large = journal is not None and size > journal.large_size
    if not (is_large or flow_control.blocked):
        return
    if journal is not None and not stored():
        if flow_control.applies_to_all:
            flow_control.wait(timeout, lambda: channel.closed or not flow_control.applies_to_all)
        return

    def recheck() -> bool:
        if is_large and journal is not None:
            journal.committer.claim_space(size)
        return channel.closed or _admits_follow_up(channel, size, properties)

    if recheck():
        return
    defers = channel.defers_publishes or (is_large and not channel.connection._is_local)
    if defers and flow_control.is_disk_full:
        deferred = PublishDeferred(flow_control.detail)
        deferred.size, deferred.recheck = size, recheck
        deferred.is_persistent = properties.delivery_mode == PERSISTENT
        raise deferred
    if flow_control.blocked:
        flow_control.wait(timeout, recheck)


def _admits_follow_up(channel: Channel, size: int, properties: Properties) -> bool:
    """Return whether a worker's own message may use the reserve of a full data directory."""
    journal, flow_control, replaces = (
        channel.journal,
        channel.flow_control,
        is_retry(properties.headers),
    )
    if journal is None or not (replaces or is_subtask(properties.headers)):
        return False
    if not flow_control.is_disk_full or flow_control.applies_to_all or journal.committer.failed:
        return False
    return journal.committer.admit_copy(size + len(properties.encoded or b""), grows=not replaces)
