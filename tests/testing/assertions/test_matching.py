"""Matching of actual values against expectations."""

from __future__ import annotations

from unittest.mock import ANY

import pytest
from dirty_equals import IsPartialDict, IsPositive, IsStr

from minibroker.testing.matching import ANYTHING, matches, mismatched_keys


def test_only_equal_values_match() -> None:
    assert matches("a", "a")
    assert matches(1, 1.0)
    assert matches(None, None)
    assert not matches("a", "b")
    assert not matches(None, 0)
    assert not matches("a", b"a")


def test_anything_matches_everything() -> None:
    assert all(matches(ANYTHING, each) for each in (None, 1, "a", [1]))
    assert matches({"a": ANYTHING}, {"a": None})
    assert repr(ANYTHING) == "anything"


@pytest.mark.parametrize(
    ("expected", "actual"),
    [(True, 1), (1, True), (False, 0), (0, False), (False, 0.0), (1.0, True)],
)
def test_true_is_not_1_at_any_depth(expected: object, actual: object) -> None:
    assert not matches(expected, actual)
    assert not matches([expected], [actual])
    assert not matches({"a": expected}, {"a": actual})
    assert not matches({"a": [{"b": expected}]}, {"a": [{"b": actual}]})


def test_booleans_match_themselves() -> None:
    assert matches(True, True)
    assert matches({"a": [False]}, {"a": [False]})


@pytest.mark.parametrize(
    ("expected", "good", "bad"),
    [
        (pytest.approx(0.3), 0.1 + 0.2, 0.31),
        (IsStr(regex="a+"), "aa", "b"),
        (IsStr, "a", 1),
        (IsPositive, 2, -2),
        (IsPartialDict(a=1), {"a": 1, "b": 2}, {"b": 2}),
        (lambda value: value in {1, 2}, 2, 3),
    ],
)
def test_matchers_work_at_top_level_and_in_dicts_and_lists(
    expected: object, good: object, bad: object
) -> None:
    assert matches(expected, good)
    assert not matches(expected, bad)
    assert matches({"x": [1, expected]}, {"x": [1, good]})
    assert not matches({"x": [1, expected]}, {"x": [1, bad]})
    assert matches([{"x": expected}], [{"x": good}])
    assert not matches([{"x": expected}], [{"x": bad}])


def test_mock_any_matches_booleans_and_nested_values() -> None:
    assert matches(ANY, True)
    assert matches({"a": ANY, "b": [ANY]}, {"a": True, "b": [None]})


def test_mapping_must_have_exactly_the_same_keys() -> None:
    assert not matches({"a": 1}, {"a": 1, "b": 2})
    assert not matches({"a": ANY, "b": ANY}, {"a": 1})
    assert not matches({"a": 1}, [("a", 1)])


def test_list_must_have_the_same_length_and_order() -> None:
    assert matches([1, 2], (1, 2))
    assert not matches([1, 2], [2, 1])
    assert not matches([ANY], [])
    assert not matches([ANY], "a")


def test_a_class_is_compared_and_not_called() -> None:
    assert not matches(str, "a")
    assert matches(str, str)


def test_mismatched_keys_ignore_additional_actual_keys() -> None:
    actual = {"a": 1, "b": True, "c": "x"}
    assert mismatched_keys({"a": 1, "c": IsStr()}, actual) == []
    assert mismatched_keys({"a": 2, "b": 1, "d": ANYTHING}, actual) == ["a", "b", "d"]
