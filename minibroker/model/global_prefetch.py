"""The prefetch limit shared by all consumers of a channel (`basic.qos` with `global`).

Source: RabbitMQ documentation, "Consumer Prefetch"; RabbitMQ's `rabbit_limiter`.
"""

from __future__ import annotations

import sys

from sortedcontainers import SortedDict

from .queues import Consumer


class GlobalPrefetch:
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
        self.limit: int | None = None
        """The limit, or None if there is none."""
        self.unacked = 0
        """The number of deliveries that count towards the limit."""
        self.individually_paused: dict[Consumer, None] = {}
        """Consumers that must be paused one by one: they have their own limit, or share their queue
        with consumers that this limit does not affect.
        """
        self.starved: SortedDict[int, Consumer] = SortedDict()
        """The first consumer of each queue that has a ready entry but is stopped by this limit,
        keyed by `channel_turn`.
        """
        self._last_turn = 0

    def set(self, limit: int | None, unacked: int) -> None:
        """Set the limit, or remove it with None. `unacked` is the channel's current
        unacked count.
        """
        if limit is None:
            self.unacked = 0
        elif self.limit is None:
            self.unacked = unacked  # includes `get` deliveries, which are never subtracted
        self.limit = limit

    @property
    def is_reached(self) -> bool:
        """Whether the limit is reached, so that classic queues must stop delivering."""
        return self.limit is not None and self.unacked >= self.limit

    def move_to_back(self, consumer: Consumer) -> None:
        """Move a consumer to the back of the channel's rotation."""
        self._last_turn = consumer.channel_turn = self._last_turn + 1

    def block_if_reached(self, consumer: Consumer) -> bool:
        """Return whether the limit blocks a consumer whose turn it is.

        If it does, the queue's waiting consumers are stopped, and the queue dispatches again once
        the count drops below the limit.
        """
        if not consumer.uses_global_prefetch or not self.is_reached:
            return False
        consumers = consumer.queue.consumers
        first = consumers.stop_waiting_group() if consumers.has_rotation else consumer
        self.starved[first.channel_turn] = first
        return True

    def on_deliver(self, consumer: Consumer) -> None:
        """Count a delivery to a classic queue consumer, and pause consumers at the limit."""
        self.unacked += 1
        self.starved.pop(consumer.channel_turn, None)
        self.move_to_back(consumer)
        if self.is_reached:
            for other in self._in_dispatch_order(paused=False):
                other.queue.consumers.pause(other)

    def on_settle(self, count: int) -> None:
        """Subtract settled deliveries, of whichever consumers, as `rabbit_limiter` does."""
        if self.unacked:
            self.unacked -= count
            for consumer in self._in_dispatch_order(paused=True):
                consumers = consumer.queue.consumers
                if consumer.channel._can_deliver_to(consumer) and consumers.has_kept_turn(consumer):
                    consumers.resume((consumer,))

    def _in_dispatch_order(self, paused: bool) -> list[Consumer]:
        """Return the paused or the running members of `individually_paused`, in dispatch order.

        In that order each consumer is at one end of its queue's rotation, and is found without a
        search.
        """
        return sorted(
            [each for each in self.individually_paused if each.paused is paused],
            key=_dispatch_order,
        )

    def dispatch_starved(self, before: int = sys.maxsize) -> None:
        """Dispatch the starved queues in turn while the limit allows, up to the turn `before`."""
        starved = self.starved
        while starved and not self.is_reached and starved.peekitem(0)[0] < before:
            _, consumer = starved.popitem(0)
            if not consumer.queue.deleted:
                consumer.queue.consumers.resume_stopped()
                consumer.queue.dispatch()


def _dispatch_order(consumer: Consumer) -> tuple[int, int]:
    return -consumer.priority, consumer.turn
