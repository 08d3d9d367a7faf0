"""The prefetch limit shared by all consumers of a channel (`basic.qos` with `global`).

Source: RabbitMQ documentation, "Consumer Prefetch"; RabbitMQ's `rabbit_limiter`.
"""

from __future__ import annotations

import sys

from sortedcontainers import SortedDict

from .queues import Consumer


class SharedLimit:
    """A channel-wide limit on unacked deliveries.

    The count starts with the deliveries that are unacked when the limit is set. It rises with each
    delivery to a classic queue consumer, and falls with each settled consumer delivery. At the
    limit, classic queues stop delivering, even to auto-ack consumers.

    If this limit alone can stop a queue's consumers, they are not paused one by one. The queue
    checks the limit when it has an entry, and stops them as a group, so the cost per message is
    independent of the number of consumers. If other consumers of the queue could continue, each
    affected consumer is paused individually, because it loses its turn.
    """

    def __init__(self) -> None:
        self.most: int | None = None
        """The limit, or None if there is none."""
        self.held = 0
        """The number of deliveries that count towards the limit."""
        self.crowd: dict[Consumer, None] = {}
        """Consumers that must be paused one by one: they have their own limit, or share their queue
        with consumers that this limit does not affect.
        """
        self.starved: SortedDict[int, Consumer] = SortedDict()
        """The first consumer of each queue that has a ready entry but is stopped by this limit,
        keyed by `channel_turn`.
        """
        self._places = 0

    def set(self, most: int | None, unacked: int) -> None:
        """Set the limit, or remove it with None. `unacked` is the channel's current
        unacked count.
        """
        if most is None:
            self.held = 0
        elif self.most is None:
            self.held = unacked  # includes `get` deliveries, which are never subtracted
        self.most = most

    @property
    def is_reached(self) -> bool:
        """Whether the limit is reached, so that classic queues must stop delivering."""
        return self.most is not None and self.held >= self.most

    def place_last(self, consumer: Consumer) -> None:
        """Move a consumer to the back of the channel's rotation."""
        self._places = consumer.place = self._places + 1

    def has_to_wait(self, consumer: Consumer) -> bool:
        """Return whether the limit blocks a consumer whose turn it is.

        If it does, the queue's waiting consumers are stopped, and the queue dispatches again once
        the count drops below the limit.
        """
        if not consumer.shares or not self.is_reached:
            return False
        consumers = consumer.queue.consumers
        first = consumers.stop() if consumers.several else consumer
        self.starved[first.place] = first
        return True

    def delivered(self, consumer: Consumer) -> None:
        """Count a delivery to a classic queue consumer, and pause consumers at the limit."""
        self.held += 1
        self.starved.pop(consumer.place, None)
        self.place_last(consumer)
        if self.is_reached:
            for other in self._in_turn(paused=False):
                other.queue.consumers.pause(other)

    def settled(self, count: int) -> None:
        """Subtract settled deliveries, of whichever consumers, as `rabbit_limiter` does."""
        if self.held:
            self.held -= count
            for consumer in self._in_turn(paused=True):
                consumers = consumer.queue.consumers
                if consumer.channel.may_take(consumer) and consumers.has_kept_place(consumer):
                    consumers.admit((consumer,))

    def _in_turn(self, paused: bool) -> list[Consumer]:
        """Return the paused or the running members of `individually_paused`, in dispatch order.

        In that order each consumer is at one end of its queue's rotation, and is found without a
        search.
        """
        return sorted([each for each in self.crowd if each.paused is paused], key=_order)

    def feed(self, before: int = sys.maxsize) -> None:
        """Dispatch the starved queues in turn while the limit allows, up to the turn `before`."""
        starved = self.starved
        while starved and not self.is_reached and starved.peekitem(0)[0] < before:
            _, consumer = starved.popitem(0)
            if not consumer.queue.deleted:
                consumer.queue.consumers.go_on()
                consumer.queue.pump()


def _order(consumer: Consumer) -> tuple[int, int]:
    return -consumer.priority, consumer.turn
