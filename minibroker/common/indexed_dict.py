"""A dictionary that finds a group of entries, such as those of one virtual host, without a scan."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Self, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class IndexedDict(dict[K, V]):
    """A `dict` with secondary indexes, each of which is built on first use. Not thread-safe."""

    __slots__ = ("_indexes",)

    def __init__(self, *entries: Any) -> None:
        super().__init__(*entries)
        self._indexes: dict[Callable[[K, V], Hashable], dict[Hashable, dict[K, None]]] = {}

    def select(self, group_of: Callable[[K, V], Hashable], group: Hashable) -> list[K]:
        """Return the keys for which `group_of(key, value) == group`, in insertion order.

        `group_of` identifies the index, so pass a module-level function. Its result for an entry
        must not change while the entry is stored.
        """
        index = self._indexes.get(group_of)
        if index is None:
            index = {}
            for key, value in self.items():
                index.setdefault(group_of(key, value), {})[key] = None
            self._indexes[group_of] = index
        return list(index.get(group, ()))

    def remove_group(self, group_of: Callable[[K, V], Hashable], group: Hashable) -> None:
        """Remove the entries that `select` returns."""
        for key in self.select(group_of, group):
            del self[key]

    def __setitem__(self, key: K, value: V) -> None:
        for group_of, index in self._indexes.items():
            group = group_of(key, value)
            if key in self and (previous := group_of(key, self[key])) != group:
                _discard(index, previous, key)
            index.setdefault(group, {})[key] = None
        super().__setitem__(key, value)

    def __delitem__(self, key: K) -> None:
        value = super().pop(key)
        for group_of, index in self._indexes.items():
            _discard(index, group_of(key, value), key)

    def setdefault(self, key: K, default: Any = None, /) -> V:
        """Return a key's value, after setting it to `default` if the key is missing."""
        if key not in self:
            self[key] = default
        return self[key]

    def pop(self, key: K, /, *default: Any) -> Any:
        """Remove a key and return its value, or else the default."""
        if key not in self:
            return super().pop(key, *default)
        value = self[key]
        del self[key]
        return value

    # The remaining mutators are rare, so they only discard the indexes.

    def update(self, *entries: Any, **named: Any) -> None:
        """Add or replace several entries."""
        self._indexes.clear()
        super().update(*entries, **named)

    def popitem(self) -> tuple[K, V]:
        """Remove and return the last entry."""
        self._indexes.clear()
        return super().popitem()

    def clear(self) -> None:
        """Remove all entries."""
        self._indexes.clear()
        super().clear()

    def __ior__(self, entries: Any) -> Self:  # type: ignore[misc,override]  # as in dict
        self.update(entries)
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (dict(self),)  # a copy must not share the indexes


def _discard[K](index: dict[Hashable, dict[K, None]], group: Hashable, key: K) -> None:
    del index[group][key]
    if not index[group]:
        del index[group]
