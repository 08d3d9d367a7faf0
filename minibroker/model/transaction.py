"""The uncommitted publishes and settlements of a transactional channel.

Target queues are stored by name and looked up again at commit time. Source: `deliver_to_queues` in
RabbitMQ 3.10's `rabbit_channel`; RabbitMQ documentation, "Sender-selected Distribution".
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple, cast

from .exchanges import Exchange
from .message import Message
from .queues import BaseQueue
from .routing import HELD
from .settlement import Settlement

if TYPE_CHECKING:
    from .vhost import VHost


class Destinations(NamedTuple):
    """The destinations of a message in a transaction, by name."""

    queues: tuple[str, ...]
    """The names of queues and direct reply-to addresses, which need not exist."""
    holders: tuple[str, ...]
    """The names of the exchanges that would delay the message."""
    mandatory: bool


class Transaction:
    """The publishes and settlements that await `tx.commit`."""

    def __init__(self, vhost: VHost) -> None:
        self.vhost = vhost
        self.published: list[tuple[Message, Destinations]] = []
        self.settled: list[Settlement] = []
        self.body_bytes = 0
        self._interned_destinations: dict[Destinations, Destinations] = {}
        """Equal `Destinations` values, stored once and shared between messages."""
        self._size = 0
        """The bytes that count towards the memory limit."""
        self._counted = 0
        """The number of messages that `_size` covers."""

    def publish(self, message: Message, mandatory: bool) -> None:
        """Route a message and buffer it until the commit.

        Some profiles deliver direct replies immediately instead. Raises `PreconditionFailed` if
        open transactions have reached their memory limit.
        """
        alarm = self.vhost.broker.alarm
        if alarm is not None:
            self._size += alarm.add_uncommitted(message)
            self._counted += 1
        self.body_bytes += len(message.body)
        route = self.vhost.router.plan(self.vhost.exchanges[message.exchange], message)
        for exchange in route.round_robin:
            exchange.advance_round_robin()
        replies = set()
        for reply in route.replies:
            reply.push(message)
            replies.add(reply.name)
        if message.exchange:
            names = tuple(queue.name for queue in route.queues)
        else:  # default exchange: the keys are queue names, even if no such queue exists yet
            keys = dict.fromkeys((message.routing_key, *message.extra_keys))
            names = tuple(key for key in keys if key not in replies)
        destinations = Destinations(names, tuple(each.name for each in route.holders), mandatory)
        self.published.append(
            (message, self._interned_destinations.setdefault(destinations, destinations))
        )

    @contextmanager
    def handing_over(self, count: int) -> Iterator[None]:
        """Stop counting the memory of `count` messages, which are enqueued inside the context."""
        alarm = self.vhost.broker.alarm
        if alarm is None or not self._counted:
            yield
            return
        size = self._size * count // self._counted
        self._size -= size
        self._counted -= count
        alarm.remove_uncommitted(size)
        try:
            yield
        finally:
            alarm.update()

    def release_memory(self) -> None:
        """Stop counting the memory of all remaining messages, because the transaction has ended."""
        if self._counted:
            with self.handing_over(self._counted):
                pass

    def queues_of(self, message: Message, destinations: Destinations) -> tuple[BaseQueue, ...]:
        """Look up a message's destination queues by name. Returns `HELD` if it is only delayed."""
        default = self.vhost.default_exchange
        if len(destinations.queues) == 1 and destinations.queues[0] in default.route_cache:
            return default.route_cache[destinations.queues[0]]
        found = cast("tuple[BaseQueue, ...]", tuple(default.match(message, destinations.queues)))
        return found or (HELD if self.holders_of(message, destinations) else ())

    def holders_of(self, message: Message, destinations: Destinations) -> list[Exchange]:
        """Return the destination exchanges that still exist and would delay the message."""
        exchanges = self.vhost.exchanges
        existing = [exchanges[name] for name in destinations.holders if name in exchanges]
        return [exchange for exchange in existing if exchange.would_hold(message)]
