"""The messages of a queue, or of an exchange that holds them, as an administrator sees them.

They come page by page. Nothing changes by that: neither order nor `redelivered`, counts or
deadlines.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from ...model.dead_letter import Origin, origin_of
from ...model.exchanges import DelayedExchange
from ...model.message import Message
from ...model.queues import BaseQueue, Stream
from ...model.queues.browsing import BEGINNING, Mark, behind, look
from ...model.vhost import VHost
from ...wire.properties import Properties

AT_ONCE = 64
"""Messages that are looked at before others have their turn."""
MOST_BYTES = 16 << 20
"""Bytes of bodies in one page, about: behind them it ends, however few messages that are."""


@dataclass(frozen=True, slots=True)
class PeekedMessage:
    """A message where it is. Times are milliseconds from now."""

    number: int
    """What tells it from the others of its queue; in a stream its offset."""
    state: Literal["ready", "unacked", "delayed", "held"]
    """`delayed`: it waits for its retry; `held`: by an exchange."""
    exchange: str
    routing_key: str
    properties: Properties
    body: bytes
    """The first bytes of it, where the rest was not asked for."""
    size: int
    """Bytes of the whole body."""
    redelivered: bool = False
    deliveries: int = 0
    """How often it came back, as quorum queues count."""
    expires_in: int | None = None
    """Below 0 if it has expired, and leaves when it is at the head."""
    due_in: int | None = None
    """When a consumer may get what is delayed or held."""
    age: int | None = None
    """How long it has been in a stream."""
    consumer: str | None = None
    """The tag of who has it; None also for `get`."""
    origin: Origin | None = None
    """Where it was before it was dead-lettered for the first time."""


@dataclass(slots=True)
class Peek:
    """One page of messages."""

    messages: list[PeekedMessage] = field(default_factory=list)
    next: str | None = None
    """What `after` has to be for the next page; None: there is none."""


Messages: TypeAlias = Iterator[tuple[Mark, PeekedMessage]]


@dataclass(slots=True)
class PageReader:
    """Fills one page, in any number of steps."""

    messages_from: Callable[[Mark], Messages]
    since: Mark
    count: int
    page: Peek = field(default_factory=Peek)
    _size: int = 0

    def step(self) -> bool:
        """Look at some more, under the lock; whether there is more to do."""
        for seen, (mark, message) in enumerate(self.messages_from(self.since)):
            if len(self.page.messages) >= self.count or self._size > MOST_BYTES:
                self.page.next = "{}.{}".format(*self.since)
                return False
            if seen == AT_ONCE:
                return True
            self.page.messages.append(message)
            self._size += len(message.body)
            self.since = mark.behind
        return False


def in_queue(vhost: VHost, name: str, unacked: bool, truncate: int | None, since: Mark) -> Messages:
    """The messages of a queue from a mark on, with so many bytes of their bodies."""
    queue = vhost.queues.get(name)
    if queue is None:  # it is gone since the last step
        return
    in_stream, now = isinstance(queue, Stream), vhost.now()
    for sight in look(queue, since, AT_ONCE + 1, vhost.handed_out() if unacked else None):
        entry = sight.entry
        message = queue.original(entry)
        consumer = getattr(entry, "consumer", None)
        time = None if entry.expires is None else entry.expires - now
        peeked = PeekedMessage(
            entry.seq,
            sight.state,
            *_carried(message, truncate),
            entry.redelivered,
            entry.deliveries,
            expires_in=None if in_stream else time,
            due_in=None if sight.due is None else sight.due - now,
            age=-time if in_stream and time is not None else None,
            consumer=None if consumer is None else consumer.tag,
            origin=origin_of(message),
        )
        yield sight.mark, peeked


def in_exchange(vhost: VHost, held: DelayedExchange, truncate: int | None, since: Mark) -> Messages:
    """As `in_queue`, for what an exchange holds until it is due: the next one first."""
    for due, arrival, message in held.held_from(*since):
        peeked = PeekedMessage(
            arrival,
            "held",
            *_carried(message, truncate),
            due_in=due - vhost.now(),
            origin=origin_of(message),
        )
        yield Mark(due, arrival), peeked


def _carried(message: Message, truncate: int | None) -> tuple[str, str, Properties, bytes, int]:
    """The fields of `PeekedMessage` from `exchange` to `size`."""
    body = message.body
    return message.exchange, message.routing_key, message.properties, body[:truncate], len(body)


def parse_mark(after: str | int | None, queue: BaseQueue | None = None) -> Mark:
    """Where a page begins: as `Peek.next` says, or behind the number of a message in a queue.

    Raises ValueError for anything else.
    """
    if after is None:
        return BEGINNING
    match = re.fullmatch(r"(?:(-?[0-9]{1,18})\.)?([0-9]{1,18})", str(after).strip())
    if match is None or isinstance(after, bool):
        raise ValueError(f"{after!r} is neither the number of a message nor the `next` of a page")
    rank, number = match.groups()
    if rank is not None:
        return Mark(int(rank), int(number))
    return BEGINNING if queue is None else behind(queue, int(number))
