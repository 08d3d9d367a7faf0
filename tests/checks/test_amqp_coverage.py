"""The generator and check for docs/reference/amqp-coverage.md."""

from __future__ import annotations

import tomllib
from typing import TYPE_CHECKING

import pytest

import semantics_coverage
from amqp_coverage import LINES, PAGE, page, problems

if TYPE_CHECKING:
    from pathlib import Path

    from planting import Plant


def test_a_page_that_is_missing_or_stale_is_a_problem(tmp_path: Path, plant: Plant) -> None:
    stale = [f"{PAGE}: out of date; run `make semantics`"]
    assert problems(tmp_path) == stale
    plant(PAGE, page())
    assert problems(tmp_path) == []
    plant(PAGE, page().replace("queue.declare", "queue.make"))
    assert problems(tmp_path) == stale


@pytest.mark.parametrize(
    ("gone", "problem"),
    [
        ('"queue.purge"', "no rule for queue.purge in Methods"),
        ("app_id", "no rule for app_id in Properties"),
        ("direct_reply_to", "no rule for direct_reply_to in Capabilities"),
    ],
)
def test_an_implemented_name_without_a_rule_is_reported(
    tmp_path: Path, plant: Plant, gone: str, problem: str
) -> None:
    text = LINES.read_text(encoding="utf-8")
    kept = [line for line in text.splitlines() if not line.startswith(gone)]
    plant("lines.toml", "\n".join(kept))
    plant(PAGE, page(tmp_path / "lines.toml"))
    assert f"lines.toml: {problem}" in problems(tmp_path, tmp_path / "lines.toml")


def test_each_rule_number_exists() -> None:
    rules = semantics_coverage.LINES.read_text(encoding="utf-8")
    sections = tomllib.loads(LINES.read_text(encoding="utf-8")).values()
    numbers = {number for names in sections for own in names.values() for number in own}
    assert [number for number in numbers if f'\n{number} = "' not in rules] == []


@pytest.mark.parametrize(
    "row",
    [
        "| `queue.purge` | `queue`, `nowait` | `message_count` | 39 |",
        "| Whether AMQP 0-8 is also supported (1) | yes | yes | no | no |",
        "| `NotFound` | 404 | channel | The queue, exchange or virtual host does not exist |",
        "| `LogDamaged` |  |  | Alias of `LogCorrupt` |",
    ],
)
def test_the_page_has_rows_from_the_source_tables(row: str) -> None:
    assert f"\n{row}\n" in page()
