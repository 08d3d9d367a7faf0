"""The generator and the checks of the semantics pages."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from semantics_coverage import PAGE, coverage_tables, problems

if TYPE_CHECKING:
    from pathlib import Path


RULES = """# Rules

## Names

| rule | behaviour |
| --- | --- |
| 1 | one |
| 2b | two and a half |

## Access

| rule | behaviour |
| --- | --- |
| 8 | eight |
"""

COVERED = """
@pytest.mark.semantics(1, "2b")
def test_a(): ...

class TestB:
    pytestmark = [pytest.mark.semantics(8)]

    @pytest.mark.parametrize("x", [pytest.param(1, marks=pytest.mark.semantics(1))])
    async def test_b(self, x): ...

    @pytest.mark.semantics(99)
    def helper(self): ...
"""


@pytest.fixture(autouse=True)
def rules(plant) -> None:
    plant(PAGE, RULES)


def test_each_rule_has_a_test(tmp_path: Path, plant) -> None:
    plant("tests/model/test_a.py", COVERED)
    assert problems(tmp_path) == []


def test_a_rule_without_a_test_is_a_problem(tmp_path: Path, plant) -> None:
    plant("tests/model/test_a.py", COVERED.replace('"2b"', "1"))
    assert problems(tmp_path) == [f"{PAGE}: rule 2b has no test"]


def test_a_test_of_an_unknown_rule_is_a_problem(tmp_path: Path, plant) -> None:
    plant("tests/model/test_a.py", COVERED.replace('"2b"', '"2b", 3'))
    assert problems(tmp_path) == ["tests/model/test_a.py: there is no rule 3"]


def test_a_number_that_is_used_twice_is_a_problem(tmp_path: Path, plant) -> None:
    plant("tests/model/test_a.py", COVERED)
    plant(PAGE, f"{RULES}| 1 | another |\n")
    assert problems(tmp_path) == [f"{PAGE}: rule 1 is repeated"]


def test_the_tables_list_the_tests_under_the_headings_of_the_rules(tmp_path: Path, plant) -> None:
    plant("tests/model/test_a.py", COVERED)
    tables = coverage_tables(tmp_path)
    assert tables.startswith("## Names\n\n| rule | tests |\n| --- | --- |\n| 1 |")
    assert "| 1 | `tests/model/test_a.py`: test_a, test_b |" in tables
    assert "| 8 | `tests/model/test_a.py`: test_b |" in tables.partition("## Access")[2]


def test_a_module_level_mark_applies_to_all_its_tests(tmp_path: Path, plant) -> None:
    plant("tests/model/test_a.py", "pytestmark = pytest.mark.semantics(1)\ndef test_a(): ...\n")
    assert "| 1 | `tests/model/test_a.py`: test_a |" in coverage_tables(tmp_path)
