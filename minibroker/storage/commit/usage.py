"""Finds the queue that takes the most space in the log, without reading any message."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from ...model.broker_model import BrokerModel
from ...model.connection import Connection
from ...model.exchanges import DelayedExchange
from ...model.jobs import waiting_part
from ...model.message import Message
from ...model.queues import BaseQueue, Queue, QuorumQueue, Stream
from ...model.queues.paged import Page, PageOrEntry
from ...model.vhost import VHost

type Holder = BaseQueue | DelayedExchange


def stored_size(piece: PageOrEntry) -> int:
    """Return the bytes that a page or entry takes in the log."""
    if isinstance(piece, Page):
        return piece.stored_size
    return _message_size(piece.queue.original_message(piece))


def _message_size(message: Message) -> int:
    # A commit sets the position and then the size, without the broker lock.
    return getattr(message, "stored_size", 0) if message.position > 0 else 0


def largest_holder(model: BrokerModel) -> tuple[Holder, int] | None:
    """Return the queue or delayed exchange with the most stored bytes, and that number."""
    sizes: Counter[Holder] = Counter()
    for vhost in model.vhosts.values():
        for holder, size in _sizes(vhost):
            sizes[holder] += size
    return next(iter((+sizes).most_common(1)), None)


def _sizes(vhost: VHost) -> Iterator[tuple[Holder, int]]:
    for queue in vhost.queues.values():
        if isinstance(queue, Stream):
            yield queue, sum(map(stored_size, queue.offsets.pieces()))
        if isinstance(queue, QuorumQueue):
            yield queue, sum(map(stored_size, queue.withheld_entries()))
        if isinstance(queue, Queue) and queue.store is not None:
            yield queue, sum(stored_size(piece) for _, _, piece in queue.ready.pieces())
    for channel in (each for connection in vhost.connections for each in connection.channels):
        yield from ((entry.queue, stored_size(entry)) for entry in channel._unacked.values())
    for exchange in vhost.exchanges.values():
        if isinstance(exchange, DelayedExchange):
            held = (each.message for each in exchange.schedule.in_memory.values())
            yield exchange, sum(map(_message_size, held))
            yield exchange, sum(page.stored_size for page in exchange.schedule.pages)


def describe_holder(holder: Holder, size: int, named: frozenset[str] | None) -> str:
    """Say how much a holder stores and how to free it, briefly enough for `connection.blocked`.

    `named` has the `drop_oldest` queues, or is `None` if dropping does not apply.
    """
    part, amount = waiting_part(holder), f"{size / 1e6:.1f} MB"
    if part.stage:
        return f"the delayed jobs of {part.work_queue!r} hold {amount}: cancel them or wait"
    if isinstance(holder, DelayedExchange):
        return f"exchange {holder.name!r} holds {amount} of delayed messages: delete it or wait"
    if isinstance(holder, Stream):
        return f"stream {holder.name!r} holds {amount}: shorten its retention"
    text = f"queue {holder.name!r} holds {amount}: consume or purge it"
    name = part.work_queue or holder.name
    return text if named is None or name in named else f"{text}, or add {name!r} to drop_oldest"


def is_visible(holder: Holder, connection: Connection | None) -> bool:
    """Return whether a client may learn a holder's name. `None` is the broker's own program."""
    if connection is None or not connection.access.restricted:
        return True
    permissions = connection.access.permissions
    if holder.vhost is not connection.vhost or permissions is None:
        return False
    return permissions.allows("read", holder.name) or permissions.allows("write", holder.name)
