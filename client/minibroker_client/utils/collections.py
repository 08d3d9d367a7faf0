"""A hashable list, and a dict whose keys define their own equality hash."""

from __future__ import annotations

from typing import Any

__all__ = ["EqualityDict", "HashedSeq", "eqhash"]


class HashedSeq(list[Any]):
    """A list with a precomputed hash, for use as a dict key. Do not modify it."""

    __slots__ = ("hashvalue",)

    def __init__(self, *seq: Any) -> None:
        super().__init__(seq)
        self.hashvalue = hash(seq)

    def __hash__(self) -> int:  # type: ignore[override]  # a list has none
        return self.hashvalue


def eqhash(o: Any) -> Any:
    """Return `o.__eqhash__()` if that method exists, otherwise `hash(o)`."""
    own = getattr(o, "__eqhash__", None)
    return hash(o) if own is None else own()


class EqualityDict(dict[Any, Any]):
    """A dict that stores the `eqhash` of each key instead of the key. Supports `__missing__`."""

    def __getitem__(self, key: Any) -> Any:
        hashed = eqhash(key)
        if hashed in self.keys():
            return super().__getitem__(hashed)
        missing = getattr(self, "__missing__", None)
        if missing is None:
            raise KeyError(key)
        return missing(key)

    def __setitem__(self, key: Any, value: Any) -> None:
        super().__setitem__(eqhash(key), value)

    def __delitem__(self, key: Any) -> None:
        super().__delitem__(eqhash(key))
