"""Suggestions for misspelled names."""

from __future__ import annotations

import pytest

from minibroker.model.explaining.hints import closest_name, difference_hint, suggestion

from ...fuzz.cost import cost_of


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("jbos", "; did you mean 'jobs'?"),
        ("JOBS", "; did you mean 'jobs'? (it differs only in case)"),
        (" jobs", "; did you mean 'jobs'? (it differs only in whitespace)"),
        ("Jobs ", "; did you mean 'jobs'? (it differs only in case and whitespace)"),
        ("something else", ""),
        ("", ""),
    ],
)
def test_similar_name_is_suggested(name: str, text: str) -> None:
    assert suggestion(name, ["mails", "jobs"]) == text


def test_case_or_whitespace_variant_is_preferred_to_a_similar_name() -> None:
    assert closest_name("job s", ["jobss", "jobs"]) == "jobs"


def test_no_case_or_whitespace_hint_for_equal_or_unrelated_strings() -> None:
    assert difference_hint("a", "a") == difference_hint("a", "b") == ""
    assert difference_hint("a", "A") == "; they differ only in case"


def test_only_the_most_promising_names_are_compared_in_full() -> None:
    names = [f"orders.europe.{number}.created" for number in range(1000)]
    assert closest_name("orders.europe.731.craeted", names) == "orders.europe.731.created"
    assert cost_of(closest_name, "orders.europe.731.craeted", names).steps < 30_000
