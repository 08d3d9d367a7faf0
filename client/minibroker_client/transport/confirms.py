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

    __slots__ = ("_few", "_nacked", "_waiting", "last", "outstanding")

    def __init__(self) -> None:
        self.outstanding: dict[int, None] = {}
        """The unconfirmed sequence numbers, in ascending order."""
        self._nacked: set[int] = set()
        self._waiting: dict[int, Waiter] = {}
        self._few: list[tuple[int, Waiter]] = []
        self.last = 0
        """The sequence number of the latest publish."""

    def __len__(self) -> int:
        """Return the number of unconfirmed publishes."""
        return len(self.outstanding)

    def published(self, number: int) -> None:
        """Record a publish. Sequence numbers must increase."""
        self.outstanding[number] = None
        self.last = number

    def answered(self, number: int, multiple: bool, ok: bool) -> None:
        """Record the broker's ack (`ok`) or nack for a publish, and notify the waiters.

        With `multiple`, it covers all publishes up to `number`, or every publish if `number` is 0.
        """
        outstanding = self.outstanding
        numbers = self._meant(number, multiple)
        if not ok:  # first, as another thread may take the result once it is not outstanding
            self._nacked.update(numbers)
        for each in numbers:
            del outstanding[each]
        if self._waiting:
            for each in numbers:
                callback = self._waiting.pop(each, None)
                if callback is not None:
                    callback(True)
        if self._few:
            few, self._few = self._few, []
            for most, callback in few:
                self.when_few(most, callback)

    def _meant(self, number: int, multiple: bool) -> list[int]:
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

    def when_answered(self, number: int, callback: Waiter) -> None:
        """Call `callback` once when a publish is confirmed, or now if it already is.

        Each publish can have only one callback.
        """
        if number in self.outstanding:
            self._waiting[number] = callback
        else:
            callback(True)

    def when_few(self, most: int, callback: Waiter) -> None:
        """Call `callback` once when at most `limit` publishes are unconfirmed, possibly now."""
        if len(self.outstanding) > most:
            self._few.append((most, callback))
        else:
            callback(True)

    def abandon(self) -> None:
        """Notify all waiters that no more confirms will arrive."""
        callbacks = [*self._waiting.values(), *(callback for _, callback in self._few)]
        self._waiting.clear()
        self._few.clear()
        for callback in callbacks:
            callback(False)

    def forget(self, callback: Waiter) -> None:
        """Unregister a callback."""
        self._waiting = {key: each for key, each in self._waiting.items() if each is not callback}
        self._few = [(most, each) for most, each in self._few if each is not callback]

    @property
    def awaited(self) -> bool:
        """Whether any callback is registered."""
        return bool(self._waiting or self._few)

    def waits(self, number: int) -> bool:
        """Return whether a publish is still unconfirmed."""
        return number in self.outstanding

    def take(self, number: int) -> bool:
        """Return `True` if a confirmed publish was acked. A nack is returned only once."""
        refused = number in self._nacked
        self._nacked.discard(number)
        return not refused

    def take_refused(self) -> list[int]:
        """Return and clear the nacked sequence numbers, in ascending order."""
        refused, self._nacked = sorted(self._nacked), set()
        return refused
