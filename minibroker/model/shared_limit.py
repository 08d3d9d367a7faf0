"""The limit that all consumers of a channel share (`basic.qos` with `global`).

Source: RabbitMQ documentation, "Consumer Prefetch", and RabbitMQ's `rabbit_limiter`.
"""

from __future__ import annotations

import sys

from sortedcontainers import SortedDict

from .queues import Consumer


class SharedLimit:
    """How many deliveries all consumers of a channel may hold unacked together.

    It counts those that were unacked when it was set, and those to consumers of classic queues
    since; the count falls with each delivery to a consumer that is settled. At the limit classic
    queues have to wait, also with what needs no ack.

    Consumers of a queue that only this limit can stop, and that have no others beside them, are
    not touched: the queue asks when it has an entry, and sets all of them aside at once. So a
    message costs the same however many consumers the channel has. Where others may go on, each is
    paused, for it loses its turn.
    """

    def __init__(self) -> None:
        self.most: int | None = None
        """The limit, if there is one."""
        self.held = 0
        """How many deliveries count towards it."""
        self.crowd: dict[Consumer, None] = {}
        """Consumers whom it concerns, and who have others at their queues whom it does not, or who
        have limits of their own."""
        self.starved: SortedDict[int, Consumer] = SortedDict()
        """The first in turn at queues where all wait for the limit and an entry is there, by their
        places."""
        self._places = 0

    def set(self, most: int | None, unacked: int) -> None:
        """Change the limit while so many deliveries are unacked; None: there is none any more."""
        if most is None:
            self.held = 0
        elif self.most is None:
            self.held = unacked  # what `get` took is among them, and stays so
        self.most = most

    @property
    def is_reached(self) -> bool:
        """Whether all consumers of classic queues have to wait."""
        return self.most is not None and self.held >= self.most

    def place_last(self, consumer: Consumer) -> None:
        """A consumer has its turn behind all others of the channel."""
        self._places = consumer.place = self._places + 1

    def has_to_wait(self, consumer: Consumer) -> bool:
        """Whether a consumer whose turn it is cannot take the entry that is there.

        Its queue is pumped when there is room again.
        """
        if not consumer.shares or not self.is_reached:
            return False
        consumers = consumer.queue.consumers
        first = consumers.stop() if consumers.several else consumer
        self.starved[first.place] = first
        return True

    def delivered(self, consumer: Consumer) -> None:
        """A consumer of a classic queue got an entry."""
        self.held += 1
        self.starved.pop(consumer.place, None)
        self.place_last(consumer)
        if self.is_reached:
            for other in self._in_turn(paused=False):
                other.queue.consumers.pause(other)

    def settled(self, count: int) -> None:
        """So many deliveries to consumers, whichever, count no longer (`rabbit_limiter`)."""
        if self.held:
            self.held -= count
            for consumer in self._in_turn(paused=True):
                consumers = consumer.queue.consumers
                if consumer.channel.may_take(consumer) and consumers.has_kept_place(consumer):
                    consumers.admit((consumer,))

    def _in_turn(self, paused: bool) -> list[Consumer]:
        """The paused or the other consumers of the crowd, in the order in which queues serve them.

        In that order each is at an end of its queue's line, and is found without a search.
        """
        return sorted([each for each in self.crowd if each.paused is paused], key=_order)

    def feed(self, before: int = sys.maxsize) -> None:
        """Let queues deal whose consumers all met the limit, in turn, up to a place."""
        starved = self.starved
        while starved and not self.is_reached and starved.peekitem(0)[0] < before:
            _, consumer = starved.popitem(0)
            if not consumer.queue.deleted:
                consumer.queue.consumers.go_on()
                consumer.queue.pump()


def _order(consumer: Consumer) -> tuple[int, int]:
    return -consumer.priority, consumer.turn
