"""Holds the history's events until they are read, or until they are no longer needed.

Building a trail takes several times as long as delivering its message. On a busy broker most trails
would be evicted before anyone reads them. So events are only appended here, and a whole chunk of
them is discarded once the newer chunks fill the history by themselves.

A chunk is one flat list of the events' values. A tuple per event would take twice the memory, and
would have to be scanned by the garbage collector and freed after it has left the CPU cache.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Any

from .builder import TrailBuilder
from .store import TRAIL_BYTES, TrailStore

type Event = tuple[Any, ...]
"""A method of `TrailBuilder`, followed by one value for each of its parameters."""
CHUNK_VALUES = 2560
"""The length at which a chunk is closed. Applying its 500 or so events takes a millisecond."""
CHUNKS_PER_HISTORY = 32
"""A chunk is also closed when its messages use this fraction of the history's size limit."""
VALUES_PER_MESSAGE = 128
"""The number of values that may wait per message of the history's limit. Beyond that, as in a
requeue loop or a wide fan-out, the oldest events are applied without waiting for a reader.
"""


@dataclass(slots=True)
class Chunk:
    """Consecutive events, and the totals of the messages that they add to the history."""

    events: list[Any]
    values: int
    messages: int
    size: int
    """A lower bound of the size that the messages' trails would have, in bytes."""
    borrowed: int


class EventBuffer:
    """The events that have not been applied to the trails yet. Requires the broker's lock."""

    __slots__ = (
        "_builder",
        "_chunks",
        "_store",
        "_total",
        "borrowed",
        "events",
        "messages",
        "readers",
        "room",
        "room_at_start",
    )

    def __init__(self, store: TrailStore, builder: TrailBuilder) -> None:
        self._store = store
        self._builder = builder
        self.events: list[Any] = []
        """The open chunk. Observers extend it, and call `close_chunk` when it is full."""
        self.messages = 0
        """The number of messages that the open chunk adds to the history."""
        self.room = self.room_at_start = store.max_bytes // CHUNKS_PER_HISTORY
        """The bytes of message content that still fit into the open chunk."""
        self.borrowed = 0
        """The bytes of messages that the open chunk's events refer to, but do not add."""
        self.readers = 0
        """The number of threads that are applying the events."""
        self._chunks: deque[Chunk] = deque()
        self._total = Chunk([], 0, 0, 0, 0)
        """The sums over `_chunks`."""

    @property
    def max_body(self) -> int:
        """The largest body that is stored whole, in bytes."""
        return self._store.max_bytes // 4

    def close_chunk(self) -> None:
        """Close the open chunk, then evict, discard or apply older events to meet the limits."""
        self._push_open_chunk()
        store, total, chunks = self._store, self._total, self._chunks
        if self.readers:  # help the reader, which could otherwise never catch up
            self._apply_oldest()
            self._apply_oldest()
        store.evict(store.limit - total.messages, store.max_bytes - total.size)
        while len(chunks) > 1 and (
            total.messages - chunks[0].messages >= store.limit
            or total.size - chunks[0].size >= store.max_bytes
        ):
            store.skip(self._pop_oldest().messages)
            self._builder.reset()
        max_values = VALUES_PER_MESSAGE * store.limit + 2 * CHUNK_VALUES
        while total.values > max_values or total.borrowed > self.max_body:
            self._apply_oldest()

    def apply_next(self) -> bool:
        """Apply the oldest chunk to the trails, and return whether more events remain."""
        more = bool(self._chunks)
        if not more:
            self._push_open_chunk()
        self._apply_oldest()
        return more

    def _push_open_chunk(self) -> None:
        size = self.room_at_start - self.room - self.borrowed + TRAIL_BYTES * self.messages
        chunk = Chunk(self.events.copy(), len(self.events), self.messages, size, self.borrowed)
        self.events.clear()  # observers hold its `extend` method
        self.messages = self.borrowed = 0
        self.room = self.room_at_start = self._store.max_bytes // CHUNKS_PER_HISTORY
        self._chunks.append(chunk)
        self._count(chunk, 1)

    def _pop_oldest(self) -> Chunk:
        chunk = self._chunks.popleft()
        self._count(chunk, -1)
        return chunk

    def _count(self, chunk: Chunk, sign: int) -> None:
        self._total.values += sign * chunk.values
        self._total.messages += sign * chunk.messages
        self._total.size += sign * chunk.size
        self._total.borrowed += sign * chunk.borrowed

    def _apply_oldest(self) -> None:
        events = self._pop_oldest().events if self._chunks else []
        builder, at = self._builder, 0
        while at < len(events):
            method = events[at]
            start, at = at + 1, at + method.__code__.co_argcount
            method(builder, *events[start:at])
