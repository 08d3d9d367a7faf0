"""One prefetch limit for all consumers of a connection (`jobs.qos`). RabbitMQ has none.

A worker sets it to its number of slots, so that a job stays in its queue until it can start.
"""

from __future__ import annotations

from collections import OrderedDict

from .queues import Consumer, Entry


class ConnectionPrefetch:
    """A limit on unacked deliveries, which the queues with ready entries share in turn.

    A consumer is paused only once its queue has an entry for it, so idle queues cost nothing. The
    limit does not apply to streams, auto-ack consumers or `basic.get`.
    """

    __slots__ = ("_next", "limit", "starved", "unacked")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.unacked: set[Entry] = set()
        self.starved: OrderedDict[Consumer, None] = OrderedDict()
        """The consumers that this limit has paused, in the order of their turns."""
        self._next: Consumer | None = None
        """The consumer whose turn it is. It gets one entry ahead of those in `starved`."""

    @property
    def room(self) -> int:
        """The number of further deliveries, which is negative after the limit has been lowered."""
        return self.limit - len(self.unacked)

    def on_deliver(self, entry: Entry) -> None:
        """Count a manual-ack delivery, which ends its consumer's turn."""
        if entry.consumer is not None and entry.queue.kind != "stream":
            self.unacked.add(entry)
            self._next = None

    def pause_if_blocked(self, consumer: Consumer) -> bool:
        """Pause a consumer that must wait for room or for its turn, and return whether it must."""
        has_turn = consumer is self._next or not self.starved
        if (has_turn and len(self.unacked) < self.limit) or consumer.no_ack:
            return False
        self.starved[consumer] = None
        consumer.queue.consumers.pause(consumer)
        return True

    def dispatch(self) -> None:
        """Give the free room to the starved consumers, one entry each."""
        starved = self.starved
        while starved and len(self.unacked) < self.limit:
            consumer = next(iter(starved))
            if consumer.channel.connection._congested:  # all consumers keep their turns
                return
            del starved[consumer]
            if consumer.channel._can_resume(consumer):
                self._next = consumer
                consumer.queue.dispatch(consumer)
                self._next = None
