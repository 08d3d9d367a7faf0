"""Which publishes of a channel were confirmed."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

Waiter: TypeAlias = Callable[[bool], None]
"""Called once: with True when what it waits for is there, with False when that will not come."""


class Confirms:
    """The publishes in confirm mode that have no answer yet, and the refused ones."""

    __slots__ = ("_few", "_nacked", "_waiting", "last", "outstanding")

    def __init__(self) -> None:
        self.outstanding: dict[int, None] = {}
        """The numbers without an answer, in ascending order."""
        self._nacked: set[int] = set()
        self._waiting: dict[int, Waiter] = {}
        self._few: list[tuple[int, Waiter]] = []
        self.last = 0
        """The number of the last publish."""

    def __len__(self) -> int:
        """How many wait for their answer."""
        return len(self.outstanding)

    def published(self, number: int) -> None:
        """A message was published with this sequence number: they go up."""
        self.outstanding[number] = None
        self.last = number

    def answered(self, number: int, multiple: bool, ok: bool) -> None:
        """The broker answered for it; with `multiple`, for all up to it. `ok` False: refused.

        Number 0 with `multiple` means all.
        """
        outstanding = self.outstanding
        numbers = self._meant(number, multiple)
        if not ok:  # first: another thread takes the answer as soon as it is not outstanding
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
        """Call back once, when a publish is answered; at once if it is. One callback for each."""
        if number in self.outstanding:
            self._waiting[number] = callback
        else:
            callback(True)

    def when_few(self, most: int, callback: Waiter) -> None:
        """Call back once, when no more than so many have no answer; at once if it is so."""
        if len(self.outstanding) > most:
            self._few.append((most, callback))
        else:
            callback(True)

    def abandon(self) -> None:
        """There will be no answers any more: whoever waits is called back."""
        callbacks = [*self._waiting.values(), *(callback for _, callback in self._few)]
        self._waiting.clear()
        self._few.clear()
        for callback in callbacks:
            callback(False)

    def forget(self, callback: Waiter) -> None:
        """Somebody waits no longer."""
        self._waiting = {key: each for key, each in self._waiting.items() if each is not callback}
        self._few = [(most, each) for most, each in self._few if each is not callback]

    @property
    def awaited(self) -> bool:
        """Whether anybody is to be called back."""
        return bool(self._waiting or self._few)

    def waits(self, number: int) -> bool:
        """Whether its answer is still to come."""
        return number in self.outstanding

    def take(self, number: int) -> bool:
        """The answer: True for an ack. It is forgotten."""
        refused = number in self._nacked
        self._nacked.discard(number)
        return not refused

    def take_refused(self) -> list[int]:
        """All that were refused, in ascending order. They are forgotten."""
        refused, self._nacked = sorted(self._nacked), set()
        return refused
