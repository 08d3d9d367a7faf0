"""The order of events in programs whose clocks differ: Lamport's logical clock.

Each program counts its events, sends the count along, and goes on from the highest that it has
seen. What has the lower count cannot have come of what has the higher one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from itertools import takewhile
from threading import Lock
from typing import Any, NamedTuple

__all__ = ["LamportClock", "timetuple"]


class _Event(NamedTuple):
    clock: int | None
    timestamp: float
    id: str
    obj: Any = None


class timetuple(_Event):  # noqa: N801 -- Kombu's name
    """When an event was: by its count, those with the same one by the `id` of the program.

    The time since 1970 counts where a count is missing. For a heap.
    """

    __slots__ = ()

    def __lt__(self, other: Any) -> bool:
        if not (self[0] and other[0]):
            return bool(self[1] < other[1])
        return bool((self[0], self[2]) < (other[0], other[2]))

    def __gt__(self, other: Any) -> bool:
        return timetuple.__lt__(other, self)

    def __le__(self, other: Any) -> bool:
        return not self > other

    def __ge__(self, other: Any) -> bool:
        return not self < other


class LamportClock:
    """A count of events: `forward` before one is sent, `adjust` when one has come. Thread-safe."""

    def __init__(
        self,
        initial_value: int = 0,
        Lock: Callable[[], AbstractContextManager[Any]] = Lock,  # noqa: N803 -- Kombu's name
    ) -> None:
        self.value = initial_value
        self.mutex = Lock()

    def forward(self) -> int:
        """Count an event of this program. Returns the new value."""
        return self.adjust(0)

    def adjust(self, other: int) -> int:
        """Count an event that came with another program's value. Returns the new one."""
        with self.mutex:
            self.value = max(self.value, other) + 1
            return self.value

    def sort_heap(self, h: Sequence[tuple[Any, ...]]) -> tuple[Any, ...]:
        """The first event of a sorted list of `(count, id, …)`: of equal counts the lowest id."""
        return min(takewhile(lambda event: event[0] == h[0][0], h), key=lambda event: event[1])

    def __str__(self) -> str:
        return str(self.value)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.value}>"
