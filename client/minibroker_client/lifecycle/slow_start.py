"""Protects a quorum queue from a callback consumer that has no prefetch limit.

Each crash of such a consumer would count as a delivery of the whole backlog, which the queue drops
at its delivery limit. So the consumer takes one message at a time, until it receives one that was
never delivered before. Redelivered messages are at the front of the queue, so a crash costs the
backlog one delivery, and further crashes cost only the messages that the callback receives.

A limit can only be changed by restarting the consumer. That happens before the callback runs,
because RabbitMQ requeues a delivery that an ack has made room for just before a cancel.
"""

from __future__ import annotations

from dataclasses import dataclass

from minibroker.wire.amqp.spec import QueueDeclare

from ..exceptions import PrefetchRequired
from .declarations import DEAD_LETTER_EXCHANGE, DELIVERY_LIMIT, QUEUE_TYPE, SINGLE_ACTIVE
from .deliveries import BufferedMessage

MIN_BACKLOG = 2
"""The number of ready messages from which the type of an undeclared queue is worth finding out."""


@dataclass(slots=True, eq=False)
class SlowStart:
    """The state of one consumer, which its client acts on with the functions of `restarting`."""

    is_over: bool = False
    latest: BufferedMessage | None = None
    """The callback's latest message, until `needs_room` has checked it."""

    def reset(self) -> None:
        """Start again, because the broker has requeued all unacked messages."""
        self.is_over, self.latest = False, None

    def needs_room(self, is_transactional: bool) -> bool:
        """Return whether the callback has left its message unsettled, so that no other arrives."""
        latest, self.latest = self.latest, None
        # In a transaction, an ack takes effect only with the commit.
        return latest is not None and (is_transactional or not latest.acknowledged)


def needs_slow_start(name: str, queue: QueueDeclare | None, is_declared: bool) -> bool:
    """Return whether a queue is a quorum queue that a slow start can protect.

    Raises:
        PrefetchRequired: It cannot, and the program has declared no dead-letter exchange.
    """
    if queue is None or queue.arguments.get(QUEUE_TYPE) != "quorum":
        return False
    if queue.arguments.get(SINGLE_ACTIVE):  # a restart would activate another consumer
        obstacle = "a single active consumer"
    elif (limit := queue.arguments.get(DELIVERY_LIMIT)) in (0, 1):
        obstacle = f"a delivery limit of {limit}"
    else:
        return True
    if is_declared and DEAD_LETTER_EXCHANGE not in queue.arguments:
        raise PrefetchRequired(
            f"quorum queue {name!r} has {obstacle}, so its consumer needs a prefetch limit. "
            "Otherwise crashes would make it drop messages that no callback has received. Pass "
            "prefetch_count to the Consumer, or call the channel's qos first"
        )
    return False
