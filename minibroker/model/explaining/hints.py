"""Suggestions for misspelled names ("did you mean")."""

from __future__ import annotations

import difflib
from collections.abc import Collection
from heapq import nlargest
from itertools import pairwise

MAX_CANDIDATES = 10
"""The number of names that are compared in full, which takes more than quadratic time."""


def closest_name(name: str, names: Collection[str]) -> str | None:
    """Return the name in `names` that is most similar to `name`, or None if none is close."""
    normalized, pairs = _normalize(name), set(pairwise(name))
    for other in names:
        if other != name and _normalize(other) == normalized:
            return other

    def resemblance(other: str) -> float:
        return len(pairs.intersection(pairwise(other))) / (len(name) + len(other) + 1)

    candidates = nlargest(MAX_CANDIDATES, names, key=resemblance)
    return next(iter(difflib.get_close_matches(name, candidates, 1)), None)


def suggestion(name: str, names: Collection[str]) -> str:
    """Return a suffix such as "; did you mean 'jobs'?" for an unknown name, or an empty string."""
    near = closest_name(name, names)
    if near is None:
        return ""
    difference = _trivial_difference(name, near)
    return f"; did you mean {near!r}?" + (
        f" (it differs only in {difference})" if difference else ""
    )


def difference_hint(one: str, other: str) -> str:
    """Return a suffix noting that two strings differ only in case or whitespace, if they do."""
    difference = _trivial_difference(one, other)
    return f"; they differ only in {difference}" if difference else ""


def _trivial_difference(one: str, other: str) -> str:
    if one == other or _normalize(one) != _normalize(other):
        return ""
    if one.casefold() == other.casefold():
        return "case"
    return (
        "whitespace"
        if _strip_whitespace(one) == _strip_whitespace(other)
        else "case and whitespace"
    )


def _strip_whitespace(text: str) -> str:
    return "".join(text.split())


def _normalize(text: str) -> str:
    return _strip_whitespace(text).casefold()
