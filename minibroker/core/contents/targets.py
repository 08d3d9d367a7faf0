"""Destinations for moved messages.

A target returns either a `PlannedMove` or the reason why the message cannot be moved. No state
changes until `PlannedMove.execute` is called, so a rejected message stays in its queue.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...errors import AccessRefused
from ...jobs.names import dead_queue
from ...model.access import UNRESTRICTED, Access
from ...model.dead_letter import strip_death_headers
from ...model.exchanges import Exchange
from ...model.message import ExtendedMessage, Message, copy_message, increment_int64
from ...model.origin import Origin, origin_of, possible_origins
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


def _plan_direct(vhost: VHost, message: Message, queue: BaseQueue) -> PlannedMove | SkipReason:
    if not queue.verdict(len(message.body)).accepts:
        return f"queue '{queue.name}' is full"
    return PlannedMove(vhost, message, (queue,))


def _plan_routed(vhost: VHost, message: Message, access: Access) -> PlannedMove | SkipReason:
    exchange = vhost.exchanges.get(message.exchange)
    if exchange is None:
        return f"exchange '{message.exchange}' does not exist"
    # As in `validate_publish`, a profile that checks the sender first ignores the copies.
    copies = () if vhost.profile.sender_checked_first else message.extra_keys
    try:
        access.check_routing_keys(exchange, message.routing_key, copies)
    except AccessRefused as error:
        return str(error)
    route = vhost.router.plan(exchange, message)
    for queue in route.queues:
        if not queue.verdict(len(message.body)).accepts:
            return f"queue '{queue.name}' is full"
    if not route.queues and not route.holders:
        name = f"exchange '{exchange.name}'" if exchange.name else "the default exchange"
        return f"{name} has no queue for the routing key '{message.routing_key}'"
    return PlannedMove(vhost, message, route.queues, exchange)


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
    return _plan_routed(vhost, _readdress(message, name, keys, message.properties), access)


def to_origin(
    vhost: VHost, source: str, only: str | None, message: Message, access: Access = UNRESTRICTED
) -> PlannedMove | SkipReason:
    """Plan to return a dead-lettered message to the queue in which it failed.

    If that queue no longer exists, the message is routed with its original exchange and routing
    keys. Its death history is removed, because consumers use it to count attempts, and headers
    record that it was requeued from `source`. If `only` is given, messages from other origin queues
    are not selected.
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
    sent = _requeued(message, source, origin)
    queue = vhost.queues.get(origin.queue)
    if queue is not None:
        return _plan_direct(vhost, sent, queue)
    planned = _plan_routed(vhost, sent, access)
    if isinstance(planned, PlannedMove):
        return planned
    return f"queue '{origin.queue}' no longer exists, and {planned}"


def to_work_queue(vhost: VHost, name: str, message: Message) -> PlannedMove | SkipReason:
    """Plan to return a failed job to its work queue, even if its headers do not name that queue."""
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
