"""The texts of failed assertions."""

from __future__ import annotations

from unittest.mock import ANY

from minibroker.testing.assertions import no_queue, wanted
from minibroker.testing.matching import ANYTHING, difference
from minibroker.testing.texts import listed


def refuse(value: object) -> bool:
    """A function that says no."""
    return value is refuse


def test_what_was_wanted_is_said_without_what_does_not_matter() -> None:
    assert wanted({}) == ""
    assert wanted({"exchange": ANYTHING}) == ""
    fields = {"exchange": "", "routing_key": ANYTHING, "body": [1]}
    assert wanted(fields) == " with exchange='' and body=[1]"


def test_things_are_numbered_and_only_20_of_them_are_listed() -> None:
    assert listed([]) == []
    assert listed(["a", "b"], "") == ["1. a", "2. b"]
    assert len(listed(range(20))) == 20
    assert listed(range(22))[-2:] == ["  20. 19", "  ... and 2 more"]


def test_a_queue_that_is_not_there_may_be_a_slip() -> None:
    assert no_queue("oders", ["orders", "dead"]) == (
        "there is no queue 'oders'; did you mean 'orders'?\nthe queues are: 'dead', 'orders'"
    )
    assert no_queue("q", [], "these are") == "there is no queue 'q'\nthese are: none"


def test_a_difference_points_at_it() -> None:
    assert difference("abc", "abd", "") == ["- 'abc'", "?    ^", "", "+ 'abd'", "?    ^", ""] or [
        line for line in difference("abc", "abd", "") if line
    ] == ["- 'abc'", "?    ^", "+ 'abd'", "?    ^"]


def test_parts_that_match_are_no_difference() -> None:
    lines = difference({"a": ANY, "b": [ANY, 1]}, {"a": 5, "b": [6, 2]}, "")
    assert lines[0] == "- {'a': 5, 'b': [6, 1]}"
    assert "+ {'a': 5, 'b': [6, 2]}" in lines


def test_a_key_that_is_missing_or_too_much_is_a_difference() -> None:
    lines = difference({"a": 1}, {"b": 1}, "")
    assert "- {'a': 1}" in lines
    assert "+ {'b': 1}" in lines


def test_values_that_look_the_same_are_said_not_to_be_equal() -> None:
    class Odd:
        def __repr__(self) -> str:
            return "1"

    assert difference(Odd(), 1) == ["     1 is not equal to 1"]


def test_a_function_is_said_not_to_have_accepted_the_value() -> None:
    assert difference(refuse, 3) == [f"     {refuse!r} did not accept 3"]
