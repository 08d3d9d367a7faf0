"""Determines a dead letter's origin: the queue in which its work failed.

`x-death` also lists the queues in which a message only waited: delay queues and retry queues before
the failure, and dead-letter queues with a TTL after it. A rejection or a delivery limit proves that
a consumer worked on the message, so the latest such death is the failure. An expiry or an overflow
looks the same in every kind of queue, and only the queue's consumers identify a work queue.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from ..jobs.headers import ORIGINAL_EXCHANGE, ORIGINAL_KEY, ORIGINAL_QUEUE
from ..jobs.names import dead_queue, is_delay_stage, is_retry_queue
from .dead_letter import CAUSED_BY_CONSUMER, read_deaths
from .message import Death, Message
from .statistics import queue_counts

if TYPE_CHECKING:
    from .vhost import VHost

CELERY_DELAY_QUEUE = re.compile(r"(?:.+_)?celery_delayed_\d+")
"""The queue names of Kombu's native delayed delivery."""


class Origin(NamedTuple):
    """The queue in which a message failed, and the route by which it had entered that queue."""

    queue: str
    exchange: str
    routing_keys: tuple[str, ...]


def origin_of(message: Message, vhost: VHost | None = None) -> Origin | None:
    """Return the last of a message's `possible_origins`, or `None` if it is no dead letter."""
    found = possible_origins(message, vhost)
    return found[-1] if found else None


def possible_origins(message: Message, vhost: VHost | None = None) -> list[Origin]:
    """Return the queue in which a message failed, or several, oldest first, if that is undecidable.

    Without `vhost`, only the message's headers are used.
    """
    deaths = _work_history(message)
    failures = [at for at, death in enumerate(deaths) if death.reason in CAUSED_BY_CONSUMER]
    if failures:
        # The death after a failure is in a retry queue or a dead-letter queue. A later one may be
        # in the next work queue, if a retry succeeded and its consumer forwarded the headers.
        later = [each for each in deaths[failures[-1] + 2 :] if _is_consumed(each.queue, vhost)]
        return [_origin(later[0] if later else deaths[failures[-1]])]
    if not deaths:
        return []
    visited = [*map(_origin, deaths), *_republished_from(deaths[-1], message, vhost)]
    if consumed := [each for each in visited if _is_consumed(each.queue, vhost)]:
        return consumed[:1]
    return visited[:1] if _would_repeat(deaths[0], vhost) else visited


def other_owner(message: Message, queue: str, vhost: VHost) -> str | None:
    """Return the existing queue that a dead letter belongs to, unless that is `queue`.

    Several queues can share a dead-letter queue.
    """
    origin = origin_of(message, vhost)
    if origin is None or origin.queue == queue or origin.queue not in vhost.queues:
        return None
    return None if any(each.queue == queue for each in _work_history(message)) else origin.queue


def _origin(death: Death) -> Origin:
    return Origin(death.queue, death.exchange, death.routing_keys)


def _work_history(message: Message) -> list[Death]:
    """Return a message's deaths, oldest first, without those in known delay and retry queues."""
    headers = message.headers
    deaths = message.deaths or read_deaths(headers.get("x-death"))
    if "x-last-death-queue" not in headers:
        deaths = _in_order(deaths)
    found = [each for each in reversed(deaths) if not _is_delay(each)]
    queue = headers.get(ORIGINAL_QUEUE)
    if not isinstance(queue, str):
        return found
    found = [each for each in found if not is_retry_queue(each.queue, queue)]
    if found and found[0].queue == dead_queue(queue):
        # Since RabbitMQ 4.0, this death has replaced the entry that the `Worker` wrote.
        exchange, key = str(headers.get(ORIGINAL_EXCHANGE, "")), headers.get(ORIGINAL_KEY, queue)
        found.insert(0, Death(queue, "rejected", exchange, (str(key),), None))
    return found


def _in_order(deaths: Sequence[Death]) -> tuple[Death, ...]:
    """Sort a history newest first. Before RabbitMQ 3.13, each death reverses the earlier rows."""
    return tuple(deaths[at // 2 if at % 2 == 0 else -1 - at // 2] for at in range(len(deaths)))


def _is_delay(death: Death) -> bool:
    return CELERY_DELAY_QUEUE.fullmatch(death.queue) is not None or any(
        is_delay_stage(death.queue, key) for key in death.routing_keys
    )


def _is_consumed(name: str, vhost: VHost | None) -> bool:
    """Return whether a queue has a consumer, or has delivered to one since the broker started."""
    queue = None if vhost is None else vhost.queues.get(name)
    if queue is None:
        return False
    counts = queue_counts([queue])
    return bool(queue.consumers or counts["deliver"] or counts["deliver_no_ack"])


def _republished_from(death: Death, message: Message, vhost: VHost | None) -> list[Origin]:
    """Return the queues that a death led to, if a client has published the message again since."""
    if vhost is None or (queue := vhost.queues.get(death.queue)) is None:
        return []
    name, key = queue.settings.dead_letter_exchange, queue.settings.dead_letter_routing_key
    key = next(iter(death.routing_keys), "") if key is None else key
    exchange = None if name is None else vhost.exchanges.get(name)
    if exchange is None or (message.exchange, message.routing_key) == (name, key):
        return []
    route = vhost.router.plan(exchange, Message(exchange.name, key, message.properties, b""))
    return [Origin(each.name, exchange.name, (key,)) for each in route.queues]


def _would_repeat(death: Death, vhost: VHost | None) -> bool:
    """Return whether a queue is a safe target even if it is a delay queue.

    It is if it would pass the message on again. A dead letter has lost its own expiration, and a
    queue with `x-expires` may be deleted first.
    """
    if death.reason != "expired":
        return True
    if death.original_expiration is not None:
        return False
    queue = None if vhost is None else vhost.queues.get(death.queue)
    return vhost is None or (queue is not None and queue.settings.expires is None)
