"""Removes one consumer's deliveries from a shared queue without scanning the queue every time.

A connection's deliveries wait in one deque, which threads read with `popleft` and without a lock.
Scanning it for each cancelled consumer would be quadratic. So the first removal from a long queue
moves the items into an index, and leaves one placeholder per item in the deque: the index itself.
The deque keeps its length, and a reader that pops a placeholder calls `pop` to get the real item.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Hashable
from contextlib import suppress
from itertools import count, repeat
from typing import Any

MAX_SCAN = 256
"""A queue of at most this many items is scanned instead of indexed."""


class DeliveryIndex[T]:
    """The items at the head of a deque, by key.

    `pop` and `holds` need no lock. The other methods must not run concurrently with each other or
    with an append. They take items from the tail, so a concurrent reader still gets them in order.
    """

    def __init__(self, key_of: Callable[[T], Hashable], enabled: bool = True) -> None:
        self.enabled = enabled
        """Whether to index long queues. Every reader of the deque must then handle placeholders."""
        self._key_of = key_of
        self._items: OrderedDict[int, T] = OrderedDict()
        self._numbers: dict[Any, list[int]] = {}
        """The keys of `_items` by item key. `pop` leaves its item's number here."""
        self._counter = count()

    def __len__(self) -> int:
        return len(self._items)

    @property
    def keys(self) -> list[Any]:
        """The keys of the indexed items, and possibly of items that were popped since."""
        return list(self._numbers)

    def holds(self, key: Hashable) -> bool:
        """Return whether an indexed item has this key."""
        numbers = self._numbers.get(key)
        return bool(numbers and numbers[-1] in self._items)

    def pop(self) -> T | None:
        """Return the item for a placeholder, or `None` if another thread has removed it."""
        try:
            return self._items.popitem(last=False)[1]
        except KeyError:
            return None

    def take(self, queue: deque[Any], keys: Collection[Hashable]) -> list[T]:
        """Remove and return the queue's items that have one of the keys, in order."""
        if not self.update(queue):
            items, wanted, key_of = self.take_all(queue), set(keys), self._key_of
            queue.extend([item for item in items if key_of(item) not in wanted])
            return [item for item in items if key_of(item) in wanted]
        numbers = sorted(number for key in keys for number in self._numbers.pop(key, ()))
        taken = [item for number in numbers if (item := self._items.pop(number, None)) is not None]
        with suppress(IndexError):  # a reader has popped the last placeholders
            for _ in taken:
                if queue[-1] is self:  # otherwise a signal handler has appended an item
                    queue.pop()
        return taken

    def update(self, queue: deque[Any]) -> bool:
        """Index all items of the queue and return `True`, unless the queue is to be scanned."""
        if self._items and self._is_at_head(queue):
            added = []
            with suppress(IndexError):
                while queue[-1] is not self:
                    added.append(queue.pop())
            added.reverse()
        elif self.enabled and len(queue) > MAX_SCAN:
            added = self.take_all(queue)
        else:
            return False
        for item, number in zip(added, self._counter, strict=False):
            self._numbers.setdefault(self._key_of(item), []).append(number)
            self._items[number] = item
        queue.extend(repeat(self, len(added)))
        return True

    def _is_at_head(self, queue: deque[Any]) -> bool:
        try:
            return queue[0] is self
        except IndexError:
            return False

    def take_all(self, queue: deque[Any]) -> list[T]:
        """Empty the queue and the index, and return the items in order."""
        items: list[Any] = []
        with suppress(IndexError):
            items.extend(iter(queue.pop, None))
        items.reverse()
        indexed: list[T] = []
        with suppress(KeyError):
            while True:
                indexed.append(self._items.popitem()[1])
        self._numbers.clear()
        first = next((at for at, item in enumerate(items) if item is self), 0)
        later = [item for item in items[first:] if item is not self]
        return [*items[:first], *reversed(indexed), *later]
