"""What a channel in transaction mode did since the last commit (`tx`).

A commit looks for the queues anew: a message goes to those that have the names by then. Source:
RabbitMQ's `rabbit_channel` (3.10), `deliver_to_queues`; RabbitMQ documentation, "Sender-selected
Distribution".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, cast

from .exchanges import Exchange
from .message import Message
from .queues import BaseQueue
from .routing import HELD
from .settlement import Settlement

if TYPE_CHECKING:
    from .vhost import VHost


class Destinations(NamedTuple):
    """Where messages of a transaction go, by name."""

    queues: tuple[str, ...]
    """Queues and direct reply-to addresses, there or not."""
    holders: tuple[str, ...]
    """Exchanges that would hold the message for later."""
    mandatory: bool


class Transaction:
    """Publishes and acks that wait for the commit."""

    def __init__(self, vhost: VHost) -> None:
        self.vhost = vhost
        self.published: list[tuple[Message, Destinations]] = []
        self.settled: list[Settlement] = []
        self._ways: dict[Destinations, Destinations] = {}
        """Messages that go the same way share one."""

    def publish(self, message: Message, mandatory: bool) -> None:
        """A message waits from now on; but a direct reply goes at once."""
        route = self.vhost.router.plan(self.vhost.exchanges[message.exchange], message)
        for exchange in route.turning:
            exchange.next_turn()
        replies = set()
        for reply in route.replies:
            reply.push(message)
            replies.add(reply.name)
        if message.exchange:
            names = tuple(queue.name for queue in route.queues)
        else:  # where the keys are the names, whether or not there is such a queue yet
            keys = dict.fromkeys((message.routing_key, *message.copies))
            names = tuple(key for key in keys if key not in replies)
        way = Destinations(names, tuple(each.name for each in route.holders), mandatory)
        self.published.append((message, self._ways.setdefault(way, way)))

    def queues_of(self, message: Message, way: Destinations) -> tuple[BaseQueue, ...]:
        """The queues that a message would come to now; HELD as of a route."""
        default = self.vhost.default
        if len(way.queues) == 1 and way.queues[0] in default.memo:
            return default.memo[way.queues[0]]
        found = cast("tuple[BaseQueue, ...]", tuple(default.match(message, way.queues)))
        return found or (HELD if self.holders_of(message, way) else ())

    def holders_of(self, message: Message, way: Destinations) -> list[Exchange]:
        """The exchanges that would hold a message for later."""
        exchanges = self.vhost.exchanges
        there = [exchanges[name] for name in way.holders if name in exchanges]
        return [exchange for exchange in there if exchange.holds(message)]
