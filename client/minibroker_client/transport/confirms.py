"""Tracking of publisher confirms for one channel."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

Waiter: TypeAlias = Callable[[bool], None]
"""A one-shot callback. It receives `True` if the awaited confirms arrived, `False` if they never
will.
"""


class Confirms:
    """The unconfirmed and the nacked publishes of a channel in confirm mode."""

    __slots__ = ("_nacked", "_threshold_waiters", "_waiting", "last", "outstanding")

    def __init__(self) -> None:
        self.outstanding: dict[int, None] = {}
        """The unconfirmed sequence numbers, in ascending order."""
        self._nacked: set[int] = set()
        self._waiting: dict[int, Waiter] = {}
        self._threshold_waiters: list[tuple[int, Waiter]] = []
        self.last = 0
        """The sequence number of the latest publish."""

    def __len__(self) -> int:
        """Return the number of unconfirmed publishes."""
        return len(self.outstanding)

    def published(self, number: int) -> None:
        """Record a publish. Sequence numbers must increase."""
        self.outstanding[number] = None
        self.last = number

    def record_confirm(self, number: int, multiple: bool, ok: bool) -> None:
        """Record the broker's ack (`ok`) or nack for a publish, and notify the waiters.

        With `multiple`, it covers all publishes up to `number`, or every publish if `number` is 0.
        """
        outstanding = self.outstanding
        numbers = self._covered_numbers(number, multiple)
        if not ok:  # first, as another thread may take the result once it is not outstanding
            self._nacked.update(numbers)
        for each in numbers:
            del outstanding[each]
        if self._waiting:
            for each in numbers:
                callback = self._waiting.pop(each, None)
                if callback is not None:
                    callback(True)
        if self._threshold_waiters:
            waiters, self._threshold_waiters = self._threshold_waiters, []
            for limit, callback in waiters:
                self.when_at_most(limit, callback)

    def _covered_numbers(self, number: int, multiple: bool) -> list[int]:
        outstanding = self.outstanding
        if not multiple:
            return [number] if number in outstanding else []
        if number == 0 or number >= self.last:
            return list(outstanding)
        numbers = []
        for each in outstanding:  # in ascending order
            if each > number:
                break
            numbers.append(each)
        return numbers

    def when_confirmed(self, number: int, callback: Waiter) -> None:
        """Call `callback` once when a publish is confirmed, or now if it already is.

        Each publish can have only one callback.
        """
        if number in self.outstanding:
            self._waiting[number] = callback
        else:
            callback(True)

    def when_at_most(self, limit: int, callback: Waiter) -> None:
        """Call `callback` once when at most `limit` publishes are unconfirmed, possibly now."""
        if len(self.outstanding) > limit:
            self._threshold_waiters.append((limit, callback))
        else:
            callback(True)

    def abandon(self) -> None:
        """Notify all waiters that no more confirms will arrive."""
        callbacks = [
            *self._waiting.values(),
            *(callback for _, callback in self._threshold_waiters),
        ]
        self._waiting.clear()
        self._threshold_waiters.clear()
        for callback in callbacks:
            callback(False)

    def remove_waiter(self, callback: Waiter) -> None:
        """Unregister a callback."""
        self._waiting = {key: each for key, each in self._waiting.items() if each is not callback}
        self._threshold_waiters = [
            (limit, each) for limit, each in self._threshold_waiters if each is not callback
        ]

    @property
    def has_waiters(self) -> bool:
        """Whether any callback is registered."""
        return bool(self._waiting or self._threshold_waiters)

    def is_pending(self, number: int) -> bool:
        """Return whether a publish is still unconfirmed."""
        return number in self.outstanding

    def take(self, number: int) -> bool:
        """Return `True` if a confirmed publish was acked. A nack is returned only once."""
        nacked = number in self._nacked
        self._nacked.discard(number)
        return not nacked

    def take_nacked(self) -> list[int]:
        """Return and clear the nacked sequence numbers, in ascending order."""
        nacked, self._nacked = sorted(self._nacked), set()
        return nacked
