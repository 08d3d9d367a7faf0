"""Containers for a queue's ready entries, in delivery order.

Most queues use `Fifo`, priority queues use `PriorityLevels`, and quorum queues with two priorities
use `TwoPriorityLevels`. Appending and taking are O(1) for `Fifo` and O(log levels) for
`PriorityLevels`. Requeueing is O(log requeued entries).
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple, TypeAlias, cast

from sortedcontainers import SortedDict

from .entry import Entry

if TYPE_CHECKING:
    from .paged import Piece

NewFifo: TypeAlias = "Callable[[], Fifo]"

RETURNED_FIRST = -1000
"""The rank of requeued entries that are delivered ahead of all priorities."""
_number = attrgetter("seq")


class Run(NamedTuple):
    """A group of ready entries that are delivered in sequence number order."""

    rank: int
    """Runs with lower ranks are delivered first. Runs of never-delivered entries have odd ranks."""
    pieces_from: Callable[[int], Iterator[Piece]]
    """Yields the pages and entries from a sequence number on, without loading pages. The first page
    may also contain lower numbers.
    """


class Fifo:
    """A first-in, first-out container of ready entries.

    Entries are delivered only from the head, so a requeued entry always belongs ahead of all
    never-delivered ones. Requeued entries are kept in a dict by sequence number, with a heap of the
    numbers. A heap of pairs would add objects for Python's garbage collector to scan. `append` is
    the deque's bound method, which saves a Python call per publish.
    """

    __slots__ = ("append", "fresh", "numbers", "returned")

    append: Callable[[Entry], None]

    def __init__(self) -> None:
        self.fresh: deque[Entry] = deque()
        self.returned: dict[int, Entry] = {}
        self.numbers: list[int] = []
        self.append = self.fresh.append

    def take(self) -> Entry | None:
        """Remove and return the head, or return None if there is none."""
        if self.returned:
            return self.returned.pop(heappop(self.numbers))
        return self.fresh.popleft() if self.fresh else None

    def head(self) -> Entry | None:
        """Return the next entry without removing it, or None if there is none."""
        if self.returned:
            return self.returned[self.numbers[0]]
        return self.fresh[0] if self.fresh else None

    def put_back(self, entry: Entry) -> None:
        """Put a delivered entry back at its original position."""
        self.returned[entry.seq] = entry
        heappush(self.numbers, entry.seq)

    @property
    def count_returned(self) -> int:
        """The number of requeued entries."""
        return len(self.returned)

    def came_back(self) -> list[Entry]:
        """Return the requeued entries, in order."""
        return [self.returned[number] for number in sorted(self.numbers)]

    def clear(self) -> list[Entry]:
        """Remove and return all entries, in order."""
        entries = list(self)
        self.fresh.clear()
        self.returned.clear()
        self.numbers.clear()
        return entries

    def page_out(self, written: int) -> bool:
        """Return False: an in-memory FIFO has nothing to page out to."""
        return False

    def level_of(self, priority: int | None) -> int:
        """Return the level for a message priority. A FIFO has only level 0."""
        return 0

    def pieces(self) -> Iterator[tuple[int, bool, Piece]]:
        """Yield (priority, was requeued, page or entry) for all contents, without loading pages."""
        for entry in self.came_back():
            yield 0, True, entry
        for entry in self.fresh:
            yield 0, False, entry

    def runs(self) -> Iterator[Run]:
        """Yield the requeued run and the never-delivered run, for browsing."""
        yield Run(0, self._came_back_from)
        yield Run(1, self._new_from)

    def _came_back_from(self, number: int) -> Iterator[Piece]:
        numbers = self.numbers
        if numbers and number <= numbers[0]:
            for each in _in_order(numbers):
                yield self.returned[each]
            return
        numbers.sort()  # a sorted list is a valid heap, and cheap to sort again
        for at in range(bisect_left(numbers, number), len(numbers)):
            yield self.returned[numbers[at]]

    def _new_from(self, number: int) -> Iterator[Piece]:
        yield from entries_from(self.fresh, number)

    def remove(self, entry: Entry) -> Entry | None:
        """Remove and return the entry with the same sequence number, or None if it is gone."""
        number, numbers = entry.seq, self.numbers
        found = self.returned.pop(number, None)
        if found is None:
            return remove_from(self.fresh, number)
        if numbers[0] == number:
            heappop(numbers)
        else:
            numbers.sort()
            del numbers[bisect_left(numbers, number)]
        return found

    def adopt(self, priority: int, pieces: list[Piece]) -> None:
        """Fill an empty FIFO with existing entries, oldest first.

        Only `PagedFifo` accepts pages.
        """
        self.fresh.extend(cast("list[Entry]", pieces))

    def __len__(self) -> int:
        return len(self.returned) + len(self.fresh)

    def __iter__(self) -> Iterator[Entry]:
        yield from self.came_back()
        yield from self.fresh

    def _check(self) -> None:
        heap = self.numbers.copy()
        heapify(heap)
        assert heap == self.numbers, "the heap is out of order"
        assert sorted(heap) == sorted(self.returned), "heap and dict do not match"
        numbers = [entry.seq for entry in self.fresh]
        assert numbers == sorted(set(numbers)), f"out of order: {numbers}"


class Levels:
    """Ready entries ordered by priority, highest first, and FIFO within a priority.

    A missing priority counts as `default`, and a priority above `max_priority` as `max_priority`
    (RabbitMQ documentation, "Priority Queue Support"). With `requeued_first`, requeued entries go
    ahead of all levels, as in quorum queues since RabbitMQ 4.0.
    """

    __slots__ = ("default", "levels", "new_fifo", "returned", "size", "top")

    def __init__(
        self, top: int, default: int = 0, new_fifo: NewFifo = Fifo, back_first: bool = False
    ) -> None:
        self.top = top
        self.default = default
        self.new_fifo = new_fifo
        self.size = 0
        self.levels: SortedDict[int, Fifo] = SortedDict()
        self.returned = Fifo() if back_first else None

    def level_of(self, priority: int | None) -> int:
        """Return the level for a message priority."""
        return self.default if priority is None else min(priority, self.top)

    def _level(self, entry: Entry) -> Fifo:
        return self._at(self.level_of(entry.message.properties.priority))

    def _at(self, priority: int) -> Fifo:
        level: Fifo | None = self.levels.get(-priority)
        if level is None:
            level = self.levels[-priority] = self.new_fifo()
        return level

    def _next(self) -> int:
        """Return the key of the level to serve next, ignoring the separate requeued entries."""
        key: int = self.levels.peekitem(0)[0]
        return key

    def append(self, entry: Entry) -> None:
        """Append a new entry to its priority level."""
        self._level(entry).append(entry)
        self.size += 1

    def take(self) -> Entry | None:
        """Remove and return the head, or return None if there is none."""
        if not self.size:
            return None
        if self.returned:
            entry = self.returned.take()
        else:
            key = self._next()
            entry = self.levels[key].take()
            if not self.levels[key]:
                del self.levels[key]
        self.size -= 1
        return entry

    def head(self) -> Entry | None:
        """Return the next entry without removing it, or None if there is none."""
        if not self.size:
            return None
        level: Fifo = self.returned or self.levels[self._next()]
        return level.head()

    def put_back(self, entry: Entry) -> None:
        """Put a delivered entry back at its original position, or ahead of all levels."""
        (self._level(entry) if self.returned is None else self.returned).put_back(entry)
        self.size += 1

    def _all(self) -> list[tuple[int, Fifo]]:
        """Return (priority, FIFO) pairs in delivery order, with any separate requeued
        FIFO first.
        """
        levels = [(-key, level) for key, level in self.levels.items()]
        return [(0, self.returned), *levels] if self.returned else levels

    @property
    def count_returned(self) -> int:
        """The number of requeued entries."""
        return sum(level.count_returned for _, level in self._all())

    def clear(self) -> list[Entry]:
        """Remove and return all entries, in order."""
        entries = [entry for _, level in self._all() for entry in level.clear()]
        self.levels.clear()
        self.size = 0
        return entries

    def page_out(self, written: int) -> bool:
        """Page out part of each level. Returns whether more remains to be done."""
        return any([level.page_out(written) for level in self.levels.values()])  # noqa: C419 -- all run

    def pieces(self) -> Iterator[tuple[int, bool, Piece]]:
        """Yield (priority, was requeued, page or entry) for all contents, without loading pages."""
        for priority, level in self._all():
            for _, came_back, piece in level.pieces():
                yield priority, came_back, piece

    def runs(self) -> Iterator[Run]:
        """Yield the runs of all levels, in delivery order."""
        if self.returned is not None:
            yield Run(RETURNED_FIRST, next(self.returned.runs()).pieces_from)
        for key, level in self.levels.items():
            for rank, pieces_from in level.runs():
                yield Run(2 * key + rank, pieces_from)

    def remove(self, entry: Entry) -> Entry | None:
        """Remove and return the entry with the same sequence number, or None if it is gone.

        All levels are searched, because a log written under another profile may have put the entry
        in any of them.
        """
        for priority, level in self._all():
            found = level.remove(entry)
            if found is not None:
                if not level and level is not self.returned:
                    del self.levels[-priority]
                self.size -= 1
                return found
        return None

    def adopt(self, priority: int, pieces: list[Piece]) -> None:
        """Fill one level with pages and entries from before a restart."""
        level = self._at(priority)
        before = len(level)
        level.adopt(priority, pieces)
        self.size += len(level) - before

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[Entry]:
        for _, level in self._all():
            yield from level

    def _check(self) -> None:
        assert self.size == sum(len(level) for _, level in self._all()), "size is wrong"
        for priority, level in self._all():
            assert level, f"empty level {priority}"
            level._check()


HIGH = 5
"""The lowest priority that counts as high in a quorum queue (RabbitMQ 4.0 to 4.2)."""
TURNS = 3
"""The length of the delivery cycle: two high-priority entries, then one normal entry."""


class TwoLevels(Levels):
    """Ready entries with a high and a normal priority. Requeued entries go ahead of both.

    Every third delivery takes the older of the two heads, and the other two take the high-priority
    head (RabbitMQ's `rabbit_fifo_q`). The cycle also advances while only one level has entries.
    """

    __slots__ = ("turn",)

    def __init__(self, new_fifo: NewFifo = Fifo) -> None:
        super().__init__(HIGH, 0, new_fifo, back_first=True)
        self.turn = 0

    def level_of(self, priority: int | None) -> int:
        """Return `HIGH_PRIORITY` for a high priority, and 0 otherwise."""
        return HIGH if (priority or 0) >= HIGH else 0

    def _next(self) -> int:
        if len(self.levels) == 1 or self.turn != TURNS - 1:
            return super()._next()
        high, normal = self.levels[-HIGH].head(), self.levels[0].head()
        return -HIGH if high and normal and high.seq < normal.seq else 0

    def take(self) -> Entry | None:
        """Remove and return the head, or return None if there is none."""
        came_back = bool(self.returned)
        entry = super().take()  # may raise, so advance the cycle only afterwards
        if entry is not None and not came_back:
            self.turn = (self.turn + 1) % TURNS
        return entry

    def clear(self) -> list[Entry]:
        """Remove and return all entries, and reset the cycle."""
        self.turn = 0
        return super().clear()


Ready: TypeAlias = Fifo | Levels
"""The container type for a queue's ready entries."""


def entries_from(entries: deque[Entry], number: int) -> Iterator[Entry]:
    """Yield the entries from a sequence number on.

    Indexing a deque is fast enough: reaching entry 500,000 skips only 8,000 blocks.
    """
    for at in range(_place_of(entries, number), len(entries)):
        yield entries[at]


def _place_of(entries: deque[Entry], number: int) -> int:
    """Return the index that a sequence number has, or would have, in a deque.

    The search starts at the index that the number would have without gaps. Each access to the
    middle of a long deque costs 0.1 ms, so there should be few.
    """
    if not entries or number <= entries[0].seq:
        return 0
    high = low = min(len(entries), number - entries[0].seq)  # sequence numbers are unique
    step = 1
    while low and entries[low - 1].seq >= number:
        high, low, step = low - 1, max(low - 1 - step, 0), 2 * step
    return bisect_left(entries, number, low, high, key=_number)


def _in_order(heap: list[int]) -> Iterator[int]:
    """Yield a heap's numbers in ascending order, at O(log k) for the k-th."""
    next_ones = [(heap[0], 0)]
    while next_ones:
        number, at = heappop(next_ones)
        yield number
        for below in range(2 * at + 1, min(2 * at + 3, len(heap))):
            heappush(next_ones, (heap[below], below))


def remove_from(entries: deque[Entry], number: int) -> Entry | None:
    """Remove and return the entry with a sequence number, or return None if there is none."""
    at = _place_of(entries, number)
    if at >= len(entries) or entries[at].seq != number:
        return None
    found = entries[at]
    del entries[at]
    return found
