"""Whether a value is what a test expects, and how it differs.

Anything that compares equal will do: plain values, `unittest.mock.ANY`, `pytest.approx`,
dirty-equals. A function is called with the value, and accepts it by returning true.
"""

from __future__ import annotations

import difflib
import pprint
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, TypeVar

Many = TypeVar("Many", bound=Iterable[str])
WIDTH = 88
"""Of the lines in which a value is shown."""
BLOCK = 10
"""Lines in a row that a difference shows."""


class Anything:
    """Nothing is expected: everything will do."""

    def __repr__(self) -> str:
        return "anything"


ANYTHING: Final = Anything()


def matches(expected: object, actual: object) -> bool:
    """Whether a value is as expected.

    Of a mapping every key of `expected` counts, and no other; see `differs` for bodies.
    """
    if expected is ANYTHING:
        return True
    # Part by part, as == would take True for 1 in there.
    if isinstance(expected, Mapping) and isinstance(actual, Mapping):
        return expected.keys() == actual.keys() and all(
            matches(wanted, actual[name]) for name, wanted in expected.items()
        )
    if isinstance(expected, list | tuple) and isinstance(actual, list | tuple):
        return len(expected) == len(actual) and all(
            matches(wanted, got) for wanted, got in zip(expected, actual, strict=True)
        )
    if _equal(expected, actual):
        return True
    return _is_predicate(expected) and bool(expected(actual))  # type: ignore[operator]  # callable


def _equal(expected: object, actual: object) -> bool:
    # AMQP and JSON tell True from 1, Python's == does not.
    if isinstance(expected, bool) != isinstance(actual, bool) and isinstance(actual, int | float):
        return not isinstance(expected, bool | int | float) and bool(expected == actual)
    return bool(expected == actual)


def _is_predicate(expected: object) -> bool:
    """Whether this is a function to call. A class is not: those of dirty-equals compare."""
    return callable(expected) and not isinstance(expected, type)


def differs(expected: Mapping[str, object], actual: Mapping[str, object]) -> list[str]:
    """The names in `expected` whose values are not matched in `actual`, where others may be."""
    return [
        name
        for name, wanted in expected.items()
        if name not in actual or not matches(wanted, actual[name])
    ]


def a_list(name: str, given: Many) -> Many:
    """An argument that is a list of texts. Raises TypeError for one text, whose letters it is."""
    if isinstance(given, str | bytes):
        raise TypeError(f"{name}={given!r} is one text where a list is wanted: {name}=[{given!r}]")
    return given


def between_commas(text: str) -> list[str]:
    """The entries of a list as people type it."""
    return [each.strip() for each in text.split(",") if each.strip()]


def difference(expected: object, actual: object, indent: str = "     ") -> list[str]:
    """The lines by which two values differ: `-` was expected, `+` was there, `?` points at it."""
    if _is_predicate(expected):
        return [f"{indent}{expected!r} did not accept {actual!r}"]
    left, right = _lines(_aligned(expected, actual)), _lines(actual)
    if left == right:
        return [f"{indent}{expected!r} is not equal to {actual!r}"]
    return [f"{indent}{line.rstrip()}" for line in _changes(left, right)]


def _changes(left: list[str], right: list[str]) -> Iterator[str]:
    """As `ndiff`, which takes minutes for some hundred lines that differ, but only their first."""
    for group in difflib.SequenceMatcher(None, left, right).get_grouped_opcodes(BLOCK // 2):
        if group[0][1]:
            yield "..."
        for _, begin, end, other_begin, other_end in group:
            one, other = left[begin:end], right[other_begin:other_end]
            yield from difflib.ndiff(one[:BLOCK], other[:BLOCK])
            if one[BLOCK:] or other[BLOCK:]:
                yield "..."


def _aligned(expected: object, actual: object) -> object:
    """What is expected, with the parts that are matched shown as they are."""
    if matches(expected, actual):
        return actual
    if isinstance(expected, Mapping) and isinstance(actual, Mapping):
        return {
            name: _aligned(value, actual[name]) if name in actual else value
            for name, value in expected.items()
        }
    if (
        isinstance(expected, list)
        and isinstance(actual, list | tuple)
        and len(expected) == len(actual)
    ):
        return [_aligned(one, other) for one, other in zip(expected, actual, strict=True)]
    return expected


def _lines(value: object) -> list[str]:
    return pprint.pformat(value, width=WIDTH, sort_dicts=True).splitlines()
