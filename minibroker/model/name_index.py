"""Indexes that pair names with regular expressions without trying every combination.

Both return candidates, which the caller must still match. Not thread-safe.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import chain, count
from operator import itemgetter
from typing import NamedTuple

_ATOM = r"[^()\[|\\]|\\[^0-9A-Za-z]|\\[bdswDSW]|\[\^?[\w\-./:@ ]++\]"
_SIMPLE = rf"(?:{_ATOM}|\((?:\?:|(?![?*]))(?:{_ATOM}|\|)*+\))*+"
"""A pattern without flags, quoting or a top-level `|`, any of which could change its start."""
_START = r"(\^?\.\*|\^)?((?:(?:[\w\-./:@ ]|\\[^0-9A-Za-z])(?![*+?{])){0,255})"


class Literals(NamedTuple):
    """The text that every match of a pattern starts with."""

    anchored: bool
    """Whether a match must start where the name does."""
    runs: tuple[str, ...]
    """The literal parts, with one arbitrary character (`.`) between each two."""


def literals_of(pattern: str) -> Literals:
    """Return the literal start of a pattern. If there is none, the result fits every name."""
    start = re.match(_START, pattern)
    if not start or not start[2] or not re.fullmatch(_SIMPLE, pattern):
        return Literals(True, ("",))
    runs = [""]
    for each in re.findall(r"(?s)\\?.", start[2]):
        if each == ".":
            runs.append("")
        else:
            runs[-1] += each[-1]
    return Literals(start[1] == "^", tuple(runs))


class PatternIndex[T]:
    """Finds the items whose pattern may match a name, with one lookup per layout of literals."""

    def __init__(self) -> None:
        self._layouts: dict[tuple[bool, tuple[int, ...]], dict[tuple[str, ...], set[T]]] = {}

    def add(self, literals: Literals, item: T) -> None:
        """Add an item."""
        layout = literals.anchored, tuple(map(len, literals.runs))
        self._layouts.setdefault(layout, {}).setdefault(literals.runs, set()).add(item)

    def remove(self, literals: Literals, item: T) -> None:
        """Remove an item that was added."""
        layout = literals.anchored, tuple(map(len, literals.runs))
        by_runs = self._layouts[layout]
        by_runs[literals.runs].remove(item)
        if not by_runs[literals.runs]:
            del by_runs[literals.runs]
        if not by_runs:
            del self._layouts[layout]

    def candidates(self, name: str) -> Iterator[T]:
        """Yield the items that may match a name, in any order and possibly repeated."""
        for (anchored, lengths), by_runs in self._layouts.items():
            offsets = 1 if anchored else len(name)
            if len(by_runs) <= offsets:  # matching them all is quicker
                yield from chain.from_iterable(by_runs.values())
                continue
            for offset in range(offsets):
                runs, at = [], offset
                for length in lengths:
                    runs.append(name[at : at + length])
                    at += length + 1
                yield from by_runs.get(tuple(runs), ())


class NameIndex:
    """Finds the keys of a dict that a pattern may match. It is built on first use."""

    def __init__(self, names: Iterable[str]) -> None:
        """Create an index over `names`, a live table."""
        self._names = names
        self._sorted: list[str] | None = None
        self._order: dict[str, int] = {}
        self._numbers = count()

    def on_add(self, name: str) -> None:
        """Record a new name."""
        if self._sorted is not None and name not in self._order:
            insort(self._sorted, name)
            self._order[name] = next(self._numbers)

    def on_remove(self, name: str) -> None:
        """Record a removed name."""
        if self._sorted is not None:
            del self._sorted[bisect_left(self._sorted, name)], self._order[name]

    def candidates(self, patterns: set[Literals]) -> list[str]:
        """Return the names that any of the patterns may match, in the table's order."""
        if not patterns:
            return []
        if not all(each.anchored and any(each.runs) for each in patterns):
            text = max(next(iter(patterns)).runs, key=len) if len(patterns) == 1 else ""
            return [name for name in self._names if text in name]
        if self._sorted is None:
            self._sorted = sorted(self._names)
            self._order = dict(zip(self._names, self._numbers, strict=False))
        found = {name for each in patterns for name in _starting_with(self._sorted, each.runs)}
        return sorted(found, key=self._order.__getitem__)


def _starting_with(names: list[str], runs: tuple[str, ...]) -> Iterator[str]:
    """Yield the sorted names that start with the runs, trying each character found between them."""
    prefixes = [(runs[0], 1)]
    for prefix, used in prefixes:  # the list grows during iteration
        at, end = bisect_left(names, prefix), _end_of(names, prefix)
        if used == len(runs):
            yield from names[at:end]
            continue
        at = bisect_right(names, prefix)
        while at < end:
            longer = names[at][: len(prefix) + 1]
            prefixes.append((longer + runs[used], used + 1))
            at = _end_of(names, longer)


def _end_of(names: list[str], prefix: str) -> int:
    return bisect_right(names, prefix, key=itemgetter(slice(len(prefix))))
