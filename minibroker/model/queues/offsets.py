"""A stream's entries, indexed by offset. Only the newest need to be in memory.

Older entries are represented by pages, which the `QueueStore` loads when a consumer reads them.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, cast

from ..message import Message
from .base import BaseQueue
from .entry import Entry
from .paged import AT_ONCE, HELD, HELD_BYTES, PAGE, PAGE_BYTES, Page, first_number

if TYPE_CHECKING:
    from ...storage.journal.places import QueuePlace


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


COMPACT = 1024
"""Vacant list slots are compacted once there are this many, and at least as many as live entries.
Removal is then amortized O(1); a deque would make reading by offset O(n).
"""
LOADED = 16
"""The number of recently read pages to cache, besides pages that consumers are positioned in."""


class Offsets:
    """The contiguous entries of a stream, from offset `first` up to but excluding `next`."""

    __slots__ = ("_gone", "_held", "_loaded", "_pages", "_place", "_readers", "first", "next")

    def __init__(self, place: QueuePlace[Any] | None, readers: Iterable[int] = ()) -> None:
        """Create an empty sequence. `readers` is a live view of the consumers' next offsets."""
        self._place = place
        self._readers = readers
        self.first = 0
        self.next = 0
        """The offset that the next appended entry gets."""
        self._pages: list[Page] = []
        self._held: list[StreamEntry | None] = []
        """The newest entries. The first `_vacant` slots are unused."""
        self._gone = 0
        self._loaded: OrderedDict[int, list[StreamEntry]] = OrderedDict()
        """Loaded pages by their first offset, least recently read first."""

    def __len__(self) -> int:
        return self.next - self.first

    def append(self, entry: StreamEntry) -> None:
        """Append the entry at offset `next`."""
        self._held.append(entry)
        self.next += 1

    def at(self, offset: int) -> StreamEntry:
        """Return the entry at an existing offset. Raises `InternalError` if it cannot be loaded."""
        place = offset - self.next
        if place >= self._gone - len(self._held):
            entry = self._held[place]
            assert entry is not None, f"nothing at offset {offset}"
            return entry
        page = self._pages[bisect_right(self._pages, offset, key=first_number) - 1]
        return self._load(page)[offset - first_number(page)]

    def _load(self, page: Page) -> list[StreamEntry]:
        first = first_number(page)
        loaded = self._loaded.get(first)
        if loaded is None:
            assert self._place is not None
            loaded = cast("list[StreamEntry]", self._place.load(page))
            self._loaded[first] = loaded
            self.unload()
        else:
            self._loaded.move_to_end(first)
        return loaded

    def unload(self) -> None:
        """Evict the least recently read pages, except those that a consumer is positioned in."""
        readers = sorted(self._readers)
        for first, entries in list(self._loaded.items())[:-LOADED]:
            if bisect_left(readers, first) == bisect_left(readers, first + len(entries)):
                del self._loaded[first]

    @property
    def oldest_is_held(self) -> bool:
        """Whether the oldest entry is in memory rather than paged out."""
        return not self._pages

    def let_go(self) -> StreamEntry:
        """Remove and return the oldest entry. Raises `InternalError` if it cannot be loaded."""
        entry = self.at(self.first)
        self.first += 1
        if self._pages:
            page = self._pages[0]
            if self.first > page.seqs[-1]:
                self._loaded.pop(first_number(page), None)
                del self._pages[0]
        else:
            self._held[self._gone] = None
            self._gone += 1
            if self._gone >= COMPACT and self._gone >= len(self):
                del self._held[: self._gone]
                self._gone = 0
        return entry

    def bring_forward(self, position: int, milliseconds: int) -> None:
        """Move the publish times of entries stored before a log position `milliseconds` earlier."""
        self._loaded.clear()
        for entry in self._held:
            if entry is not None and 0 < entry.message.position < position:
                entry.time -= milliseconds

    # -- Paging

    def page_out(self, written: int) -> bool:
        """Page out the oldest in-memory entries that are stored before the log position `written`.

        Returns whether more may remain to be done.
        """
        place, left = self._place, AT_ONCE
        if place is None:
            return False
        while left and (len(self._held) - self._gone > HELD + PAGE or self._weighs_too_much()):
            entries = self._oldest(written)
            if not entries:
                break
            page = Page.of(entries)
            place.parked(page, entries)
            self._pages.append(page)
            self._gone += len(entries)
            left -= 1
        if left < AT_ONCE:
            del self._held[: self._gone]
            self._gone = 0
        return not left

    def _weighs_too_much(self) -> bool:
        held = len(self._held) - self._gone
        newest = self._held[-1] if held > 1 else None
        return newest is not None and held * len(newest.message.body) > 2 * HELD_BYTES

    def _oldest(self, written: int) -> list[Entry]:
        entries: list[Entry] = []
        end = size = 0
        assert self._place is not None
        for entry in self._held[self._gone : self._gone + PAGE]:
            assert entry is not None
            position = entry.message.position
            if not 0 < position < written or size >= PAGE_BYTES or (entries and position >= end):
                break
            if not entries:
                end = self._place.page_end(position)
            entries.append(entry)
            size += len(entry.message.body)
        return entries

    def adopt(self, pages: list[Page], next_offset: int, held: Sequence[StreamEntry] = ()) -> None:
        """Fill an empty stream with existing pages, followed by in-memory entries."""
        self._pages = pages
        self._held = list(held)
        self.next = next_offset
        self.first = first_number(pages[0]) if pages else next_offset - len(held)

    def pieces(self) -> Iterator[Page | Entry]:
        """Yield all pages and in-memory entries in order. The first page may be partly removed."""
        yield from self._pages
        for entry in self._held[self._gone :]:
            assert entry is not None
            yield entry

    def clear(self) -> list[StreamEntry]:
        """Remove all entries and return the in-memory ones. The store is notified of the rest."""
        if self._pages and self.first > first_number(self._pages[0]):
            assert self._place is not None
            for _ in range(self._pages[0].seqs[-1] - self.first + 1):
                self._place.left(self.let_go())
        for page in self._pages:
            assert self._place is not None
            self._place.discarded(page)
        held = [entry for entry in self._held[self._gone :] if entry is not None]
        self._pages.clear()
        self._held.clear()
        self._loaded.clear()
        self._gone = 0
        self.first = self.next
        return held

    def _check(self) -> None:
        offsets = [offset for page in self._pages for offset in page.seqs if offset >= self.first]
        offsets += [entry.seq for entry in self._held[self._gone :] if entry is not None]
        assert offsets == list(range(self.first, self.next)), "offsets have gaps"
