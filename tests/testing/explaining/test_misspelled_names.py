"""Names that were probably meant."""

from __future__ import annotations

import pytest

from minibroker.model.explaining.hints import nearest, only_in, suggestion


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
def test_a_name_that_is_nearly_another_is_pointed_out(name: str, text: str) -> None:
    assert suggestion(name, ["mails", "jobs"]) == text


def test_a_name_that_only_looks_different_comes_before_one_that_is_nearly_the_same() -> None:
    assert nearest("job s", ["jobss", "jobs"]) == "jobs"


def test_equal_texts_and_different_ones_do_not_differ_only_in_looks() -> None:
    assert only_in("a", "a") == only_in("a", "b") == ""
    assert only_in("a", "A") == "; they differ only in case"
