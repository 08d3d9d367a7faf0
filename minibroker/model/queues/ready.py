"""The ready entries of one queue, in the order in which they go out.

`Fifo` for most queues, `Levels` for those with priorities, `TwoLevels` for quorum queues. Adding
and taking are O(1) for `Fifo` and O(log levels) for `Levels`, putting one back is O(log of those
that came back).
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
"""The rank of what came back and goes out before every priority."""
_number = attrgetter("seq")


class Run(NamedTuple):
    """Ready entries that go out in the order of their numbers."""

    rank: int
    """The lower goes out first, whatever the numbers. That of what never left is odd."""
    pieces_from: Callable[[int], Iterator[Piece]]
    """What there is from a number on, loading nothing; of the first page some may be before it."""


class Fifo:
    """First in, first out.

    Entries leave only at the head, so every entry that comes back belongs before all that never
    left: those are in `returned`, by sequence number, and a heap has the numbers: Python's garbage
    collector looks at neither numbers nor places in a dict, as it would at pairs in a heap.
    `append` is the deque's own method, which saves a Python call on the way in.
    """

    __slots__ = ("append", "fresh", "numbers", "returned")

    append: Callable[[Entry], None]

    def __init__(self) -> None:
        self.fresh: deque[Entry] = deque()
        self.returned: dict[int, Entry] = {}
        self.numbers: list[int] = []
        self.append = self.fresh.append

    def take(self) -> Entry | None:
        """Remove and return the head, None when there is none."""
        if self.returned:
            return self.returned.pop(heappop(self.numbers))
        return self.fresh.popleft() if self.fresh else None

    def head(self) -> Entry | None:
        """The entry that goes out next."""
        if self.returned:
            return self.returned[self.numbers[0]]
        return self.fresh[0] if self.fresh else None

    def put_back(self, entry: Entry) -> None:
        """Return an entry that had been taken to its original place."""
        self.returned[entry.seq] = entry
        heappush(self.numbers, entry.seq)

    @property
    def count_returned(self) -> int:
        """How many of the entries had been taken before."""
        return len(self.returned)

    def came_back(self) -> list[Entry]:
        """The entries that were put back, in order."""
        return [self.returned[number] for number in sorted(self.numbers)]

    def clear(self) -> list[Entry]:
        """Remove and return all, in order."""
        entries = list(self)
        self.fresh.clear()
        self.returned.clear()
        self.numbers.clear()
        return entries

    def page_out(self, written: int) -> bool:
        """Hold only the head, where something else can keep the rest: here nothing can.

        Whether there is more of it to do.
        """
        return False

    def level_of(self, priority: int | None) -> int:
        """The priority that stands for all that go out together with one of this priority."""
        return 0

    def pieces(self) -> Iterator[tuple[int, bool, Piece]]:
        """All there is, loading nothing: its priority, whether it came back, object or page."""
        for entry in self.came_back():
            yield 0, True, entry
        for entry in self.fresh:
            yield 0, False, entry

    def runs(self) -> Iterator[Run]:
        """What there is, to be looked at from any number on."""
        yield Run(0, self._came_back_from)
        yield Run(1, self._new_from)

    def _came_back_from(self, number: int) -> Iterator[Piece]:
        numbers = self.numbers
        if numbers and number <= numbers[0]:
            for each in _in_order(numbers):
                yield self.returned[each]
            return
        numbers.sort()  # which is a heap, too; nothing to do if nothing went out since
        for at in range(bisect_left(numbers, number), len(numbers)):
            yield self.returned[numbers[at]]

    def _new_from(self, number: int) -> Iterator[Piece]:
        yield from entries_from(self.fresh, number)

    def remove(self, entry: Entry) -> Entry | None:
        """Take out and return what has the number of an entry, wherever it is; None: nothing."""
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
        """Take over what was there before, oldest first, of one such priority; for an empty one.

        Only a `PagedFifo` takes pages.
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
        assert sorted(heap) == sorted(self.returned), "the heap has other numbers"
        numbers = [entry.seq for entry in self.fresh]
        assert numbers == sorted(set(numbers)), f"out of order: {numbers}"


class Levels:
    """By priority, highest first, and first in, first out within one priority.

    A missing priority counts as `default`, one above `top` as `top` (RabbitMQ documentation,
    "Priority Queue Support"). With `back_first` whatever came back goes out before all that did
    not, as of quorum queues since RabbitMQ 4.0.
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
        """The level of a priority."""
        return self.default if priority is None else min(priority, self.top)

    def _level(self, entry: Entry) -> Fifo:
        return self._at(self.level_of(entry.message.properties.priority))

    def _at(self, priority: int) -> Fifo:
        level: Fifo | None = self.levels.get(-priority)
        if level is None:
            level = self.levels[-priority] = self.new_fifo()
        return level

    def _next(self) -> int:
        """The key of the level that is next, if nothing has come back."""
        key: int = self.levels.peekitem(0)[0]
        return key

    def append(self, entry: Entry) -> None:
        """Add a new entry behind those of its priority."""
        self._level(entry).append(entry)
        self.size += 1

    def take(self) -> Entry | None:
        """Remove and return the head, None when there is none."""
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
        """The entry that goes out next."""
        if not self.size:
            return None
        level: Fifo = self.returned or self.levels[self._next()]
        return level.head()

    def put_back(self, entry: Entry) -> None:
        """Return an entry that had been taken to its original place in its priority, or first."""
        (self._level(entry) if self.returned is None else self.returned).put_back(entry)
        self.size += 1

    def _all(self) -> list[tuple[int, Fifo]]:
        """All levels with their priorities, what came back first."""
        levels = [(-key, level) for key, level in self.levels.items()]
        return [(0, self.returned), *levels] if self.returned else levels

    @property
    def count_returned(self) -> int:
        """How many of the entries had been taken before."""
        return sum(level.count_returned for _, level in self._all())

    def clear(self) -> list[Entry]:
        """Remove and return all, in order."""
        entries = [entry for _, level in self._all() for entry in level.clear()]
        self.levels.clear()
        self.size = 0
        return entries

    def page_out(self, written: int) -> bool:
        """As each level does."""
        return any([level.page_out(written) for level in self.levels.values()])  # noqa: C419 -- each

    def pieces(self) -> Iterator[tuple[int, bool, Piece]]:
        """All there is, loading nothing: its priority, whether it came back, object or page."""
        for priority, level in self._all():
            for _, came_back, piece in level.pieces():
                yield priority, came_back, piece

    def runs(self) -> Iterator[Run]:
        """The runs of all levels, in the order in which they go out."""
        if self.returned is not None:
            yield Run(RETURNED_FIRST, next(self.returned.runs()).pieces_from)
        for key, level in self.levels.items():
            for rank, pieces_from in level.runs():
                yield Run(2 * key + rank, pieces_from)

    def remove(self, entry: Entry) -> Entry | None:
        """As `Fifo.remove`. A log of another profile may have put it into any level."""
        for priority, level in self._all():
            found = level.remove(entry)
            if found is not None:
                if not level and level is not self.returned:
                    del self.levels[-priority]
                self.size -= 1
                return found
        return None

    def adopt(self, priority: int, pieces: list[Piece]) -> None:
        """Take over what was there before a restart on one level."""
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
        assert self.size == sum(len(level) for _, level in self._all()), "size is off"
        for priority, level in self._all():
            assert level, f"empty level {priority}"
            level._check()


HIGH = 5
"""From this priority on a message of a quorum queue is a high one (RabbitMQ 4.0 to 4.2)."""
TURNS = 3
"""Two high ones, then a normal one."""


class TwoLevels(Levels):
    """High and normal entries; whatever came back goes out before both.

    Each third turn is for the older of the two heads, the others are for the high one (RabbitMQ's
    `rabbit_fifo_q`). Turns pass also while only one level has entries.
    """

    __slots__ = ("turn",)

    def __init__(self, new_fifo: NewFifo = Fifo) -> None:
        super().__init__(HIGH, 0, new_fifo, back_first=True)
        self.turn = 0

    def level_of(self, priority: int | None) -> int:
        """`HIGH`, or 0 for a normal one."""
        return HIGH if (priority or 0) >= HIGH else 0

    def _next(self) -> int:
        if len(self.levels) == 1 or self.turn != TURNS - 1:
            return super()._next()
        high, normal = self.levels[-HIGH].head(), self.levels[0].head()
        return -HIGH if high and normal and high.seq < normal.seq else 0

    def take(self) -> Entry | None:
        """Remove and return the head, None when there is none."""
        came_back = bool(self.returned)
        entry = super().take()  # first, for it may fail
        if entry is not None and not came_back:
            self.turn = (self.turn + 1) % TURNS
        return entry

    def clear(self) -> list[Entry]:
        """Remove and return all."""
        self.turn = 0
        return super().clear()


Ready: TypeAlias = Fifo | Levels
"""What a queue keeps its ready entries in."""


def entries_from(entries: deque[Entry], number: int) -> Iterator[Entry]:
    """Those from a number on. A deque finds the half a million behind 8,000 blocks quickly."""
    for at in range(_place_of(entries, number), len(entries)):
        yield entries[at]


def _place_of(entries: deque[Entry], number: int) -> int:
    """Where a number is, or would be: looked for near where it is if none is missing before it.

    A look at the middle of a long deque costs 0.1 ms, so there should be few.
    """
    if not entries or number <= entries[0].seq:
        return 0
    high = low = min(len(entries), number - entries[0].seq)  # no two have the same number
    step = 1
    while low and entries[low - 1].seq >= number:
        high, low, step = low - 1, max(low - 1 - step, 0), 2 * step
    return bisect_left(entries, number, low, high, key=_number)


def _in_order(heap: list[int]) -> Iterator[int]:
    """The numbers of a heap, lowest first: O(log of how many were asked for) each."""
    next_ones = [(heap[0], 0)]
    while next_ones:
        number, at = heappop(next_ones)
        yield number
        for below in range(2 * at + 1, min(2 * at + 3, len(heap))):
            heappush(next_ones, (heap[below], below))


def remove_from(entries: deque[Entry], number: int) -> Entry | None:
    """Take out and return the entry of a number; None if there is none."""
    at = _place_of(entries, number)
    if at >= len(entries) or entries[at].seq != number:
        return None
    found = entries[at]
    del entries[at]
    return found
