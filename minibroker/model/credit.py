"""Consumers that say how many deliveries they want, as those of AMQP 1.0 do.

An ack gives them nothing back: only a grant does. Source: AMQP 1.0 part 2, 2.6.7 "Flow Control".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from .message import Message
from .queues import Consumer
from .queues.quorum import QuorumQueue
from .queues.stream import Stream
from .settlement import Settlement

if TYPE_CHECKING:
    from .channel import Channel


def grant(consumer: Consumer, credit: int) -> None:
    """Let a consumer have so many deliveries from here on, whatever it had left."""
    channel = consumer.channel
    with channel.guard:
        consumer.full += credit - consumer.credit
        consumer.credit = credit
        if not credit:
            consumer.queue.consumers.pause(consumer)
        else:
            channel.resume((consumer,))


def available(consumer: Consumer) -> int:
    """How many messages its queue has that it has not got."""
    queue = consumer.queue
    if isinstance(queue, Stream):
        first, end = queue.offsets.first, queue.offsets.next
        return max(end - max(queue.positions.get(consumer, end), first), 0)
    return queue.message_count


def has_all(consumer: Consumer) -> bool:
    """Whether its queue has nothing that it could have now."""
    return not consumer.active or not available(consumer)


def annotate(channel: Channel, tags: Iterable[int], added: Callable[[Message], Message]) -> None:
    """Add to the messages of deliveries that are about to be settled; `added` gives the new ones.

    Only quorum queues keep that (RabbitMQ documentation, "Modified Outcome").
    """
    with channel.guard:
        for tag in tags:
            entry = channel.unacked.get(tag)
            queue = None if entry is None else entry.queue
            if entry is not None and isinstance(queue, QuorumQueue) and not queue.deleted:
                channel.unacked[tag] = queue.annotate(entry, added(queue.original(entry)))


def settle(channel: Channel, tags: Iterable[int], cause: str, requeue: bool = False) -> None:
    """Settle deliveries, past any transaction. Tags that are not outstanding are passed over.

    `cause` is that of a `Settlement`: of `nack` and `reject` quorum queues may count only one.
    """
    with channel.guard:
        unacked = channel.unacked
        entries = [unacked.pop(tag) for tag in tags if tag in unacked]
        if entries:
            channel.settle(Settlement(entries, cause, requeue))
    channel.finish()
