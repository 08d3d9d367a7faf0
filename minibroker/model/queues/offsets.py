"""A stream's entries, indexed by offset. Only the newest need to be in memory.

Older entries are represented by pages, which the queue's store loads when a consumer reads them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from typing import cast

from ..message import Message
from ..message_size import encoded_size
from .base import BaseQueue
from .entry import Entry
from .paged import (
    IN_MEMORY_BYTES,
    IN_MEMORY_ENTRIES,
    PAGE_BYTES,
    PAGE_ENTRIES,
    PAGE_OUT_BATCH,
    Page,
    first_seq,
)
from .store import AbstractQueueStore


class StreamEntry(Entry):
    """A message at an offset in a stream. `seq` is the offset."""

    __slots__ = ("time",)

    def __init__(self, queue: BaseQueue, message: Message, seq: int, time: int) -> None:
        super().__init__(queue, message, seq)
        self.time = time
        """The publish time, in milliseconds since the epoch."""

    @property
    def expires(self) -> int:  # type: ignore[override]  # stream entries expire by age
        """The publish time, which the log stores in the expiry field."""
        return self.time


COMPACT_THRESHOLD = 1024
"""Vacant list slots are compacted once there are this many, and at least as many as live entries.
Removal is then amortized O(1); a deque would make reading by offset O(n).
"""
CACHED_PAGES = 16
"""The number of recently read pages to cache, besides pages that consumers are positioned in."""


class Offsets:
    """The contiguous entries of a stream, from offset `first` up to but excluding `next`."""

    __slots__ = (
        "_in_memory",
        "_page_cache",
        "_pages",
        "_readers",
        "_store",
        "_vacant",
        "first",
        "next",
    )

    def __init__(self, store: AbstractQueueStore | None, readers: Iterable[int] = ()) -> None:
        """Create an empty sequence. `readers` is a live view of the consumers' next offsets."""
        self._store = store
        self._readers = readers
        self.first = 0
        self.next = 0
        """The offset that the next appended entry gets."""
        self._pages: list[Page] = []
        self._in_memory: list[StreamEntry | None] = []
        """The newest entries. The first `_vacant` slots are unused."""
        self._vacant = 0
        self._page_cache: OrderedDict[int, list[StreamEntry]] = OrderedDict()
        """Loaded pages by their first offset, least recently read first."""

    def __len__(self) -> int:
        return self.next - self.first

    def append(self, entry: StreamEntry) -> None:
        """Append the entry at offset `next`."""
        self._in_memory.append(entry)
        self.next += 1

    def at(self, offset: int) -> StreamEntry:
        """Return the entry at an existing offset. Raises `InternalError` if it cannot be loaded."""
        index = offset - self.next
        if index >= self._vacant - len(self._in_memory):
            entry = self._in_memory[index]
            assert entry is not None, f"nothing at offset {offset}"
            return entry
        page = self._pages[bisect_right(self._pages, offset, key=first_seq) - 1]
        return self._load(page)[offset - first_seq(page)]

    def _load(self, page: Page) -> list[StreamEntry]:
        first = first_seq(page)
        loaded = self._page_cache.get(first)
        if loaded is None:
            assert self._store is not None
            loaded = cast("list[StreamEntry]", self._store.load(page))
            self._page_cache[first] = loaded
            self.evict_pages()
        else:
            self._page_cache.move_to_end(first)
        return loaded

    def evict_pages(self) -> None:
        """Evict the least recently read pages, except those that a consumer is positioned in."""
        readers = sorted(self._readers)
        for first, entries in list(self._page_cache.items())[:-CACHED_PAGES]:
            if bisect_left(readers, first) == bisect_left(readers, first + len(entries)):
                del self._page_cache[first]

    @property
    def in_memory(self) -> range:
        """The offsets of the entries that are not paged out."""
        return range(self.next - len(self._in_memory) + self._vacant, self.next)

    @property
    def oldest_in_memory(self) -> bool:
        """Whether the oldest entry is in memory rather than paged out."""
        return not self._pages

    def pop_oldest(self) -> StreamEntry:
        """Remove and return the oldest entry. Raises `InternalError` if it cannot be loaded."""
        entry = self.at(self.first)
        self.first += 1
        if self._pages:
            page = self._pages[0]
            if self.first > page.seqs[-1]:
                self._page_cache.pop(first_seq(page), None)
                del self._pages[0]
        else:
            self._in_memory[self._vacant] = None
            self._vacant += 1
            if self._vacant >= COMPACT_THRESHOLD and self._vacant >= len(self):
                del self._in_memory[: self._vacant]
                self._vacant = 0
        return entry

    def shift_times_earlier(self, position: int, milliseconds: int) -> None:
        """Move the publish times of entries stored before a log position `milliseconds` earlier."""
        self._page_cache.clear()
        for entry in self._in_memory:
            if entry is not None and 0 < entry.message.position < position:
                entry.time -= milliseconds

    # -- Paging

    def page_out(self, written: int) -> bool:
        """Page out the oldest in-memory entries that are stored before the log position `written`.

        Returns whether more may remain to be done.
        """
        store, budget = self._store, PAGE_OUT_BATCH
        if store is None:
            return False
        while budget and (
            len(self._in_memory) - self._vacant > IN_MEMORY_ENTRIES + PAGE_ENTRIES
            or self._exceeds_byte_limit()
        ):
            entries = self._oldest_pageable(written)
            if not entries:
                break
            page = Page.from_entries(entries)
            store.on_paged_out(page, entries)
            self._pages.append(page)
            self._vacant += len(entries)
            budget -= 1
        if budget < PAGE_OUT_BATCH:
            del self._in_memory[: self._vacant]
            self._vacant = 0
        return not budget

    def _exceeds_byte_limit(self) -> bool:
        in_memory = len(self._in_memory) - self._vacant
        newest = self._in_memory[-1] if in_memory > 1 else None
        return newest is not None and in_memory * encoded_size(newest.message) > 2 * IN_MEMORY_BYTES

    def _oldest_pageable(self, written: int) -> list[Entry]:
        entries: list[Entry] = []
        end = size = 0
        assert self._store is not None
        for entry in self._in_memory[self._vacant : self._vacant + PAGE_ENTRIES]:
            assert entry is not None
            position = entry.message.position
            if not 0 < position < written or size >= PAGE_BYTES or (entries and position >= end):
                break
            if not entries:
                end = self._store.page_end(position)
            entries.append(entry)
            size += entry.message.stored_size
        return entries

    def restore(
        self, pages: list[Page], next_offset: int, in_memory: Sequence[StreamEntry] = ()
    ) -> None:
        """Fill an empty stream with existing pages, followed by in-memory entries."""
        self._pages = pages
        self._in_memory = list(in_memory)
        self.next = next_offset
        self.first = first_seq(pages[0]) if pages else next_offset - len(in_memory)

    def pieces(self) -> Iterator[Page | Entry]:
        """Yield all pages and in-memory entries in order. The first page may be partly removed."""
        yield from self._pages
        for entry in self._in_memory[self._vacant :]:
            assert entry is not None
            yield entry

    def clear(self) -> list[StreamEntry]:
        """Remove all entries and return the in-memory ones. The store is notified of the rest."""
        if self._pages and self.first > first_seq(self._pages[0]):
            assert self._store is not None
            for _ in range(self._pages[0].seqs[-1] - self.first + 1):
                self._store.on_remove(self.pop_oldest())
        for page in self._pages:
            assert self._store is not None
            self._store.on_page_discarded(page)
        in_memory = [entry for entry in self._in_memory[self._vacant :] if entry is not None]
        self._pages.clear()
        self._in_memory.clear()
        self._page_cache.clear()
        self._vacant = 0
        self.first = self.next
        return in_memory
