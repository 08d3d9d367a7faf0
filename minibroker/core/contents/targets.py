"""Destinations for moved messages.

A target returns either a `PlannedMove` or the reason why the message cannot be moved. No state
changes until `PlannedMove.execute` is called, so a rejected message stays in its queue.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass

from ...errors import AccessRefused
from ...jobs.names import dead_queue
from ...model.access import UNRESTRICTED, Access
from ...model.dead_letter import strip_death_headers
from ...model.exchanges import Exchange
from ...model.exchanges.delayed import with_delay_negated
from ...model.message import ExtendedMessage, Message, copy_message, increment_int64
from ...model.origin import Origin, origin_of, other_owner, possible_origins
from ...model.queues import BaseQueue
from ...model.vhost import VHost
from ...wire.fields import sorted_table
from ...wire.properties import HOPS_HEADER, Properties
from ...wire.typed_values import Long

REQUEUED_FROM = "x-requeued-from"
"""The header that names the queue from which a dead-lettered message was requeued."""
REQUEUE_COUNT = "x-requeue-count"
"""The header that counts how often a message has been requeued from a dead-letter queue."""
type SkipReason = str
NOT_SELECTED: SkipReason = ""
"""The skip reason for a message that the operation does not select. It is not reported."""


@dataclass(slots=True)
class PlannedMove:
    """A message that can be moved, and its destination."""

    vhost: VHost
    message: Message
    queues: tuple[BaseQueue, ...]
    exchange: Exchange | None = None
    """The exchange that routes or holds the message, or `None` to enqueue it directly."""

    def execute(self) -> None:
        """Deliver the message to its destination queues."""
        queues, message = self.queues, self.message
        # Route again, with side effects: an exchange may rotate its bindings or hold the message.
        if self.exchange is not None:
            keys = message.routing_key, *message.extra_keys
            queues = self.vhost.router.walk(self.exchange, message, keys)
        self.vhost.dead_letters.deliver(message, queues)


type MoveTarget = Callable[[Message], PlannedMove | SkipReason]
"""A function that plans a move or returns a skip reason, such as `to_queue`."""


def _obstacle(queue: BaseQueue, message: Message) -> SkipReason | None:
    """Return why a queue would not keep a message, or would drop one of its own for it."""
    size = len(message.body)
    if not (queue.has_room(1, size) and queue.verdict(size).accepts):
        return full_reason(queue)
    has_no_ttl = queue.kind == "stream" or 0 not in {queue.settings.message_ttl, message.ttl}
    if has_no_ttl or queue.waiting:
        return None
    return f"the message would expire at once in queue '{queue.name}', because its TTL is 0"


def full_reason(queue: BaseQueue) -> SkipReason:
    """Return the skip reason for a queue at its length limit."""
    return f"queue '{queue.name}' is full"


def _plan_direct(vhost: VHost, message: Message, queue: BaseQueue) -> PlannedMove | SkipReason:
    return _obstacle(queue, message) or PlannedMove(vhost, message, (queue,))


def to_queue(vhost: VHost, name: str, message: Message) -> PlannedMove | SkipReason:
    """Plan a move directly into a queue. The message keeps its exchange and routing key."""
    queue = vhost.queues.get(name)
    if queue is None:
        return f"queue '{name}' no longer exists"
    if HOPS_HEADER in message.headers:
        keys = message.routing_key, *message.extra_keys
        message = _readdress(message, message.exchange, keys, message.properties)
    return _plan_direct(vhost, copy_message(message), queue)


def to_exchange(
    vhost: VHost, name: str, key: str | None, message: Message, access: Access = UNRESTRICTED
) -> PlannedMove | SkipReason:
    """Plan to republish a message to an exchange, with `key` or else with its own routing keys."""
    keys = (message.routing_key, *message.extra_keys) if key is None else (key,)
    message = _readdress(message, name, keys, message.properties)
    exchange = vhost.exchanges.get(name)
    if exchange is None:
        return f"exchange '{name}' does not exist"
    # As in `validate_publish`, a profile that checks the sender first ignores the copies.
    copies = () if vhost.profile.sender_checked_first else message.extra_keys
    try:
        access.check_routing_keys(exchange, message.routing_key, copies)
    except AccessRefused as error:
        return str(error)
    route = vhost.router.plan(exchange, message)
    for queue in route.queues:
        if obstacle := _obstacle(queue, message):
            return obstacle
    plans = (vhost.router.plan(each, with_delay_negated(message)) for each in route.holders)
    later = [queue for plan in plans for queue in plan.queues]
    for queue in later:
        if not queue.has_room(sys.maxsize, sys.maxsize) or _obstacle(queue, message):
            return (
                f"the message would be delayed, and a limit of queue '{queue.name}' could drop it"
            )
    if not route.queues and not later:
        named = f"exchange '{name}'" if name else "the default exchange"
        return f"{named} has no queue for the routing key '{message.routing_key}'"
    return PlannedMove(vhost, message, route.queues, exchange)


def to_origin(
    vhost: VHost, source: str, only: str | None, message: Message
) -> PlannedMove | SkipReason:
    """Plan to return a dead-lettered message to the queue in which it failed.

    Its death history is removed, because consumers use it to count attempts, and headers record
    that it was requeued from `source`. If `only` is given, messages from other origin queues are
    not selected.
    """
    origins = [each for each in possible_origins(message, vhost) if only in {None, each.queue}]
    if not origins:
        unknown = "the message was never dead-lettered, so its origin is unknown"
        return unknown if only is None else NOT_SELECTED
    if len(names := dict.fromkeys(f"'{each.queue}'" for each in origins)) > 1:
        return (
            f"the message may have failed in {' or '.join(names)}, none of which has had a "
            "consumer; name the queue with --from (`origin` in the API), or move the message"
        )
    origin = origins[0]
    if origin.queue == source:
        return "the message failed in this queue"
    queue = vhost.queues.get(origin.queue)
    if queue is None:  # its exchange would deliver the message to the other subscribers again
        return f"queue '{origin.queue}' no longer exists; declare it again, or move the message"
    return _plan_direct(vhost, _requeued(message, source, origin), queue)


def to_work_queue(vhost: VHost, name: str, message: Message) -> PlannedMove | SkipReason:
    """Plan to return a failed job to its work queue, unless it belongs to another queue."""
    if (owner := other_owner(message, name, vhost)) is not None:
        return (
            f"the message failed in queue '{owner}', not in '{name}'; requeue it from "
            f"queue '{dead_queue(name)}' instead"
        )
    origin = origin_of(message, vhost)
    if origin is None or origin.queue != name:
        origin = Origin(name, "", (name,))
    return to_queue(vhost, name, _requeued(message, dead_queue(name), origin))


def _requeued(message: Message, source: str, origin: Origin) -> Message:
    """Return a dead letter with its original address, and without its death history."""
    headers = strip_death_headers(message.headers)
    before = headers.get(REQUEUE_COUNT)
    headers[REQUEUED_FROM] = source
    headers[REQUEUE_COUNT] = Long(increment_int64(before) if isinstance(before, int) else 1)
    properties = message.properties.replace(headers=sorted_table(headers))
    keys = origin.routing_keys or (message.routing_key,)
    return _readdress(message, origin.exchange, keys, properties, keep_deaths=False)


def _readdress(
    message: Message,
    exchange: str,
    keys: tuple[str, ...],
    properties: Properties,
    keep_deaths: bool = True,
) -> Message:
    """Return a copy of the message with a new exchange, routing keys and properties.

    The copy has no `HOPS_HEADER`, because a link would take it for a loop and delete it.
    """
    if HOPS_HEADER in (headers := properties.headers or {}):
        properties = properties.replace(
            headers={k: headers[k] for k in headers if k != HOPS_HEADER}
        )
    deaths = message.deaths if keep_deaths else ()
    if message.ttl is None and not deaths and len(keys) == 1:
        return Message(exchange, keys[0], properties, message.body)
    return ExtendedMessage(
        exchange, keys[0], properties, message.body, message.ttl, extra_keys=keys[1:], deaths=deaths
    )
