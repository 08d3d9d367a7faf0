"""Compares actual values with a test's expectations, and formats the differences.

An expected value can be anything that compares equal: a plain value, `unittest.mock.ANY`,
`pytest.approx` or dirty-equals. It can also be a predicate, which is called with the actual value.
"""

from __future__ import annotations

import difflib
import pprint
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

WIDTH = 88
"""The line width for pretty-printing values."""
MAX_DIFF_LINES = 10
"""Maximum number of consecutive lines that a diff shows."""


class Anything:
    """The type of `ANYTHING`, the default expectation, which matches every value."""

    def __repr__(self) -> str:
        return "anything"


ANYTHING: Final = Anything()


def matches(expected: object, actual: object) -> bool:
    """Return whether a value matches an expectation.

    Mappings must have exactly the same keys. Use `mismatched_keys` to allow additional keys.
    """
    if expected is ANYTHING:
        return True
    # Compare element by element, because == would treat a nested True as equal to 1.
    if isinstance(expected, Mapping) and isinstance(actual, Mapping):
        return expected.keys() == actual.keys() and all(
            matches(value, actual[name]) for name, value in expected.items()
        )
    if isinstance(expected, list | tuple) and isinstance(actual, list | tuple):
        return len(expected) == len(actual) and all(
            matches(value, got) for value, got in zip(expected, actual, strict=True)
        )
    if _equal(expected, actual):
        return True
    return _is_predicate(expected) and bool(expected(actual))  # type: ignore[operator]  # callable


def _equal(expected: object, actual: object) -> bool:
    # AMQP and JSON distinguish True from 1, but Python's == does not.
    if isinstance(expected, bool) != isinstance(actual, bool) and isinstance(actual, int | float):
        return not isinstance(expected, bool | int | float) and bool(expected == actual)
    return bool(expected == actual)


def _is_predicate(expected: object) -> bool:
    """Return whether `expected` is a predicate. Classes are not: dirty-equals
    compares with them.
    """
    return callable(expected) and not isinstance(expected, type)


def mismatched_keys(expected: Mapping[str, object], actual: Mapping[str, object]) -> list[str]:
    """Return the keys of `expected` that are missing or do not match in `actual`."""
    return [
        name
        for name, value in expected.items()
        if name not in actual or not matches(value, actual[name])
    ]


def require_list[Many: Iterable[str]](name: str, given: Many) -> Many:
    """Return a collection argument unchanged. Raises TypeError if it is a single string."""
    if isinstance(given, str | bytes):
        raise TypeError(f"{name} must be a list, not a single string: use {name}=[{given!r}]")
    return given


def difference(expected: object, actual: object, indent: str = "     ") -> list[str]:
    """Return a diff of two values: `-` marks expected lines, `+` actual lines and `?`
    the changes.
    """
    if _is_predicate(expected):
        return [f"{indent}{expected!r} did not accept {actual!r}"]
    left, right = _lines(_aligned(expected, actual)), _lines(actual)
    if left == right:
        return [f"{indent}{expected!r} is not equal to {actual!r}"]
    return [f"{indent}{line.rstrip()}" for line in _changes(left, right)]


def _changes(left: list[str], right: list[str]) -> Iterator[str]:
    """Yield an `ndiff` of only the first lines of each differing block.

    A full `ndiff` takes minutes when a few hundred lines differ.
    """
    for group in difflib.SequenceMatcher(None, left, right).get_grouped_opcodes(
        MAX_DIFF_LINES // 2
    ):
        if group[0][1]:
            yield "..."
        for _, begin, end, other_begin, other_end in group:
            one, other = left[begin:end], right[other_begin:other_end]
            yield from difflib.ndiff(one[:MAX_DIFF_LINES], other[:MAX_DIFF_LINES])
            if one[MAX_DIFF_LINES:] or other[MAX_DIFF_LINES:]:
                yield "..."


def _aligned(expected: object, actual: object) -> object:
    """Return `expected` with its matching parts replaced by the actual values, for a
    minimal diff.
    """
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


def describe_criteria(fields: Mapping[str, object]) -> str:
    """Format criteria for use in a sentence: " with routing_key='a' and body={...}"."""
    criteria = [f"{name}={value!r}" for name, value in fields.items() if value is not ANYTHING]
    return f" with {' and '.join(criteria)}" if criteria else ""
