"""Paged, read-only listing of the messages in a queue or delayed exchange.

Peeking does not change message order, `redelivered` flags, delivery counts or expiry times.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TypeAlias

from ...model.contents import Peek, PeekedMessage
from ...model.dead_letter import origin_of
from ...model.exchanges import DelayedExchange
from ...model.message import Message
from ...model.queues import BaseQueue, Stream
from ...model.queues.browsing import BEGINNING, Cursor, browse, cursor_after
from ...model.vhost import VHost
from ...wire.properties import Properties

BATCH_SIZE = 64
"""The number of messages read per step. Between steps, the lock may be released."""
MAX_PAGE_BYTES = 16 << 20
"""The approximate maximum size of the bodies in one page, in bytes, regardless of the message
count.
"""


Messages: TypeAlias = Iterator[tuple[Cursor, PeekedMessage]]


@dataclass(slots=True)
class PageReader:
    """A builder that fills one page of messages over any number of steps."""

    messages_from: Callable[[Cursor], Messages]
    since: Cursor
    count: int
    page: Peek = field(default_factory=Peek)
    _size: int = 0

    def step(self) -> bool:
        """Read the next few messages, and return whether more remain. Requires the broker lock."""
        for seen, (mark, message) in enumerate(self.messages_from(self.since)):
            if len(self.page.messages) >= self.count or self._size > MAX_PAGE_BYTES:
                self.page.next = "{}.{}".format(*self.since)
                return False
            if seen == BATCH_SIZE:
                return True
            self.page.messages.append(message)
            self._size += len(message.body)
            self.since = mark.successor
        return False


def queue_messages(
    vhost: VHost, name: str, unacked: bool, truncate: int | None, since: Cursor
) -> Messages:
    """Yield a queue's messages starting at `since`, with bodies cut to `truncate` bytes."""
    queue = vhost.queues.get(name)
    if queue is None:  # It was deleted since the last step.
        return
    in_stream, now = isinstance(queue, Stream), vhost.now()
    for seen in browse(queue, since, BATCH_SIZE + 1, vhost.unacked_entries() if unacked else None):
        entry = seen.entry
        message = queue.original_message(entry)
        consumer = getattr(entry, "consumer", None)
        time = None if entry.expires is None else entry.expires - now
        peeked = PeekedMessage(
            entry.seq,
            seen.state,
            *_message_fields(message, truncate),
            entry.redelivered,
            entry.deliveries,
            expires_in=None if in_stream else time,
            due_in=None if seen.due is None else seen.due - now,
            age=-time if in_stream and time is not None else None,
            consumer=None if consumer is None else consumer.tag,
            origin=origin_of(message),
        )
        yield seen.cursor, peeked


def delayed_messages(
    vhost: VHost, held: DelayedExchange, truncate: int | None, since: Cursor
) -> Messages:
    """Yield the messages that a delayed exchange holds, starting at `since`, earliest due first."""
    for due, arrival, message in held.held_from(*since):
        peeked = PeekedMessage(
            arrival,
            "held",
            *_message_fields(message, truncate),
            due_in=due - vhost.now(),
            origin=origin_of(message),
        )
        yield Cursor(due, arrival), peeked


def _message_fields(
    message: Message, truncate: int | None
) -> tuple[str, str, Properties, bytes, int]:
    """Return the fields of `PeekedMessage` from `exchange` to `size`."""
    body = message.body
    return message.exchange, message.routing_key, message.properties, body[:truncate], len(body)


def parse_mark(after: str | int | None, queue: BaseQueue | None = None) -> Cursor:
    """Parse a `Peek.next` value or a message number into the start of a page.

    Raises:
        ValueError: `after` is neither of these.
    """
    if after is None:
        return BEGINNING
    match = re.fullmatch(r"(?:(-?[0-9]{1,18})\.)?([0-9]{1,18})", str(after).strip())
    if match is None or isinstance(after, bool):
        raise ValueError(
            f"after must be a message number or the `next` value of a page, not {after!r}"
        )
    rank, number = match.groups()
    if rank is not None:
        return Cursor(int(rank), int(number))
    return BEGINNING if queue is None else cursor_after(queue, int(number))
