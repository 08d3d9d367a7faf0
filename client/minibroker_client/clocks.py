"""Lamport logical clocks, which order events across processes whose system clocks differ.

Each process counts its events, sends the counter with its messages, and continues from the highest
value that it has seen. An event with a lower value cannot have been caused by an event with a
higher one.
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
    """A sortable event time, for use in a heap.

    Events are ordered by logical clock value, then by process `id`. If either clock value is
    missing, they are ordered by Unix timestamp.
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
    """A thread-safe Lamport clock. Call `forward` before sending and `adjust` after receiving."""

    def __init__(
        self,
        initial_value: int = 0,
        Lock: Callable[[], AbstractContextManager[Any]] = Lock,  # noqa: N803 -- Kombu's name
    ) -> None:
        self.value = initial_value
        self.mutex = Lock()

    def forward(self) -> int:
        """Advance the clock for a local event and return the new value."""
        return self.adjust(0)

    def adjust(self, other: int) -> int:
        """Advance the clock past a value received from another process and return the new value."""
        with self.mutex:
            self.value = max(self.value, other) + 1
            return self.value

    def sort_heap(self, h: Sequence[tuple[Any, ...]]) -> tuple[Any, ...]:
        """Return the earliest event in a sorted list of `(clock, id, …)`; the lowest
        id wins ties.
        """
        return min(takewhile(lambda event: event[0] == h[0][0], h), key=lambda event: event[1])

    def __str__(self) -> str:
        return str(self.value)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.value}>"
