"""Paged, read-only listing of the messages in a queue or delayed exchange.

Peeking does not change message order, `redelivered` flags, delivery counts or expiry times.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace

from ...common.real_time import monotonic
from ...common.time_slices import PAUSE
from ...model.contents import Peek, PeekedMessage
from ...model.exchanges import DelayedExchange
from ...model.message import Message, copy_message
from ...model.origin import origin_of
from ...model.queues import BaseQueue, Stream
from ...model.queues.browsing import (
    BEGINNING,
    UNACKED,
    BrowsedEntry,
    Cursor,
    browse,
    cursor_after,
    find,
)
from ...model.vhost import VHost
from ...wire.amqp.encoded_properties import for_reading
from ...wire.properties import Properties
from ..refs import ref_to

BATCH_SIZE = 64
"""The number of messages read per step. Between steps, the lock may be released."""
MAX_PAGE_BYTES = 16 << 20
"""The approximate maximum size in bytes of a page's bodies, regardless of the message count."""
BATCH_BYTES = 1 << 20
"""The body size at which a search stops reading a batch and examines it."""
SEARCH_SECONDS = 0.25
"""The time after which a search returns the page that it has so far."""


type Messages = Iterator[tuple[Cursor, PeekedMessage]]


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
            if self._is_full():
                self._end_page()
                return False
            if seen == BATCH_SIZE:
                return True
            self._add(message)
            self._advance(mark)
        return False

    def search(
        self,
        lock: AbstractContextManager[object],
        where: Callable[[PeekedMessage], bool],
        truncate: int | None,
    ) -> None:
        """Fill the page with matching messages, for a limited time. `where` runs without the lock.

        The page may end up empty although more messages remain.
        """
        deadline = monotonic() + SEARCH_SECONDS
        while True:
            with lock:
                batch = self._next_batch()
            if not batch:
                return
            for mark, message in batch:
                if self._is_full() or (self.page.scanned and monotonic() > deadline):
                    self._end_page()
                    return
                if where(message):
                    self._add(replace(message, body=message.body[:truncate]))
                self._advance(mark)
            time.sleep(PAUSE)  # hands the GIL to the threads that serve clients

    def _next_batch(self) -> list[tuple[Cursor, PeekedMessage]]:
        batch, size = [], 0
        for mark, message in self.messages_from(self.since):
            batch.append((mark, message))
            size += message.size
            if len(batch) == BATCH_SIZE or size > BATCH_BYTES:
                break
        return batch

    def _is_full(self) -> bool:
        return len(self.page.messages) >= self.count or self._size > MAX_PAGE_BYTES

    def _end_page(self) -> None:
        self.page.next = "{}.{}".format(*self.since)

    def _add(self, message: PeekedMessage) -> None:
        self.page.messages.append(message)
        self._size += len(message.body)

    def _advance(self, mark: Cursor) -> None:
        self.page.scanned += 1
        self.since = mark.successor


def queue_messages(
    vhost: VHost, name: str, unacked: bool, truncate: int | None, since: Cursor
) -> Messages:
    """Yield a queue's messages starting at `since`, with bodies cut to `truncate` bytes."""
    queue = vhost.queues.get(name)
    if queue is None:  # It was deleted since the last step.
        return
    now = vhost.now()
    for seen in browse(queue, since, BATCH_SIZE + 1, vhost.unacked_entries() if unacked else None):
        yield seen.cursor, _peeked(queue, seen, truncate, now)


def find_message(vhost: VHost, queue: BaseQueue, number: int) -> PeekedMessage | None:
    """Return the message with a number, in any state, or `None`. Requires the broker lock."""
    seen = find(queue, number)
    if seen is None and queue.unacked:
        seen = next(browse(queue, Cursor(UNACKED, number), 1, vhost.unacked_entries()), None)
    if seen is None or seen.cursor.number != number:
        return None
    return _peeked(queue, seen, None, vhost.now())


def _peeked(queue: BaseQueue, seen: BrowsedEntry, truncate: int | None, now: int) -> PeekedMessage:
    entry, in_stream = seen.entry, isinstance(queue, Stream)
    message = _browsed_copy(queue.original_message(entry))
    consumer = getattr(entry, "consumer", None)
    left = None if entry.expires is None else entry.expires - now
    return PeekedMessage(
        entry.seq,
        seen.state,
        *_message_fields(message, truncate),
        entry.redelivered,
        entry.deliveries,
        expires_in=None if in_stream else left,
        due_in=None if seen.due is None else seen.due - now,
        age=-left if in_stream and left is not None else None,
        consumer=None if consumer is None else consumer.tag,
        origin=origin_of(message, queue.vhost),
        extra_keys=message.extra_keys,
        ref=ref_to(queue, entry.seq),
    )


def delayed_messages(
    vhost: VHost, held: DelayedExchange, truncate: int | None, since: Cursor
) -> Messages:
    """Yield the messages that a delayed exchange holds, starting at `since`, earliest due first."""
    for due, arrival, original in held.held_from(*since):
        message = _browsed_copy(original)
        peeked = PeekedMessage(
            arrival,
            "held",
            *_message_fields(message, truncate),
            due_in=due - vhost.now(),
            origin=origin_of(message, vhost),
            extra_keys=message.extra_keys,
        )
        yield Cursor(due, arrival), peeked


def _browsed_copy(message: Message) -> Message:
    """Copy a message, so that searching a backlog does not leave all its headers decoded."""
    return copy_message(message, for_reading(message.properties))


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
