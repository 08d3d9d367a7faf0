"""Where a message goes that an administrator sends on. Nothing happens before `PlannedMove.go`.

A target says why a message cannot go, in words, while the message is still where it was.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from ...model.dead_letter import origin_of, without_deaths
from ...model.exchanges import Exchange
from ...model.message import MarkedMessage, Message, copied, counted_up
from ...model.queues import BaseQueue
from ...model.vhost import VHost
from ...wire.fields import in_order
from ...wire.lettered import Long
from ...wire.properties import Properties

REQUEUED_FROM = "x-requeued-from"
"""The header that tells which queue a dead letter was sent back from."""
REQUEUE_COUNT = "x-requeue-count"
"""The header that tells how often."""
Why: TypeAlias = str
NOT_MEANT: Why = ""
"""Why a message stays that nobody asked for."""


@dataclass(slots=True)
class PlannedMove:
    """A message that can go on, and where to."""

    vhost: VHost
    message: Message
    queues: tuple[BaseQueue, ...]
    exchange: Exchange | None = None
    """Who routes it to the queues, or holds it; None: it goes into them at once."""

    def go(self) -> None:
        """Put the message into its queues."""
        queues, message = self.queues, self.message
        if self.exchange is not None:  # for good: an exchange may take a turn, or hold it
            keys = message.routing_key, *message.copies
            queues = self.vhost.router.walk(self.exchange, message, keys)
        self.vhost.dead_letters.deliver(message, queues)


MoveTarget: TypeAlias = Callable[[Message], PlannedMove | Why]
"""Says where a message goes, or why it stays: `to_queue`, `to_exchange` or `to_origin`."""


def _straight(vhost: VHost, message: Message, queue: BaseQueue) -> PlannedMove | Why:
    if queue.refuses(message):
        return f"queue '{queue.name}' is full"
    return PlannedMove(vhost, message, (queue,))


def _routed(vhost: VHost, message: Message) -> PlannedMove | Why:
    exchange = vhost.exchanges.get(message.exchange)
    if exchange is None:
        return f"there is no exchange '{message.exchange}'"
    route = vhost.router.plan(exchange, message)
    for queue in route.queues:
        if queue.refuses(message):
            return f"queue '{queue.name}' is full"
    if not route.queues and not route.holders:
        name = f"exchange '{exchange.name}'" if exchange.name else "the default exchange"
        return f"{name} has no queue for the routing key '{message.routing_key}'"
    return PlannedMove(vhost, message, route.queues, exchange)


def to_queue(vhost: VHost, name: str, message: Message) -> PlannedMove | Why:
    """Into a queue, as the message is: exchange and routing key go on telling where it began."""
    queue = vhost.queues.get(name)
    if queue is None:
        return f"queue '{name}' is gone"
    return _straight(vhost, copied(message), queue)


def to_exchange(vhost: VHost, name: str, key: str | None, message: Message) -> PlannedMove | Why:
    """To an exchange, as if published there: with a routing key, or with its own ones."""
    keys = (message.routing_key, *message.copies) if key is None else (key,)
    return _routed(vhost, _addressed(message, name, keys, message.properties))


def to_origin(vhost: VHost, source: str, only: str | None, message: Message) -> PlannedMove | Why:
    """Back to the queue in which a dead letter died first; if that is gone, the way it came there.

    It begins anew: without the history of its deaths, by which consumers count their attempts, and
    with a mark of where it was sent back from. With `only`, just those that died there are meant.
    """
    origin = origin_of(message)
    if only is not None and (origin is None or origin.queue != only):
        return NOT_MEANT
    if origin is None:
        return "it never was dead-lettered, so nobody knows where it came from"
    if origin.queue == source:
        return "it died in this queue first"
    headers = without_deaths(message.headers)
    before = headers.get(REQUEUE_COUNT)
    headers[REQUEUED_FROM] = source
    headers[REQUEUE_COUNT] = Long(counted_up(before) if isinstance(before, int) else 1)
    properties = message.properties.replace(headers=in_order(headers))
    keys = origin.routing_keys or (message.routing_key,)
    sent = _addressed(message, origin.exchange, keys, properties, dead=False)
    queue = vhost.queues.get(origin.queue)
    if queue is not None:
        return _straight(vhost, sent, queue)
    planned = _routed(vhost, sent)
    if isinstance(planned, PlannedMove):
        return planned
    return f"queue '{origin.queue}' is gone, and {planned}"


def _addressed(
    message: Message,
    exchange: str,
    keys: tuple[str, ...],
    properties: Properties,
    dead: bool = True,
) -> Message:
    """The message with another address; `dead`: with the deaths that it had."""
    deaths = message.deaths if dead else ()
    if message.ttl is None and not deaths and len(keys) == 1:
        return Message(exchange, keys[0], properties, message.body)
    return MarkedMessage(
        exchange, keys[0], properties, message.body, message.ttl, copies=keys[1:], deaths=deaths
    )
