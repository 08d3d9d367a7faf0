"""Table formatting, and the escaping that keeps broker data from controlling the terminal."""

from __future__ import annotations

import pytest

from minibroker.cli.remote.text import table
from minibroker.common.safe_text import printable


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("grüße 信息", "grüße 信息"),
        ("\x1b]0;title\x07", r"\x1b]0;title\x07"),
        ("two\nlines\r", r"two\nlines\r"),
        ("\x9b31m", r"\x9b31m"),  # one character for ESC [
        ("abc\u202edcba", r"abc\u202edcba"),  # would display the rest from right to left
        ("\udcff", r"\udcff"),
    ],
)
def test_non_printable_characters_are_escaped(text: str, shown: str) -> None:
    assert printable(text) == shown


def test_numbers_are_right_aligned_and_wide_characters_take_two_columns() -> None:
    rows = [["信息", 5, True], ["jobs", 1234, None]]
    assert table(["name", "ready", "durable"], rows) == [
        "name  ready  durable",
        "信息      5  yes",
        "jobs   1234",
    ]


def test_the_widest_columns_are_cut_to_the_width_of_the_terminal() -> None:
    rows = [["a" * 200, "short", "b" * 100]]
    lines = table(["one", "two", "three"], rows, 60)
    assert {len(line.rstrip()) <= 60 for line in lines} == {True}
    assert lines[1].count("…") == 2
    assert "short" in lines[1]


def test_a_table_without_rows_has_its_titles() -> None:
    assert table(["name", "ready"], []) == ["name  ready"]
