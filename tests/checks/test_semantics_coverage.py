"""The generator and the checks of the semantics pages."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from semantics_coverage import RULES_PAGE, TESTS_PAGE, pages, problems

if TYPE_CHECKING:
    from pathlib import Path

    from planting import Plant

RULES = """
[Names]
1 = "one"
2b = "two and a half"
[Access]
8 = "eight"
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


@pytest.fixture
def lines(tmp_path: Path, plant: Plant) -> Path:
    plant("tests/checks/lines.toml", RULES)
    return tmp_path / "tests/checks/lines.toml"


def write_pages(root: Path, plant: Plant, lines: Path) -> None:
    for name, text in pages(root, lines).items():
        plant(name, text)


def test_each_rule_has_a_test(tmp_path: Path, plant: Plant, lines: Path) -> None:
    plant("tests/model/test_a.py", COVERED)
    write_pages(tmp_path, plant, lines)
    assert problems(tmp_path, lines) == []


def test_a_rule_without_a_test_is_a_problem(tmp_path: Path, plant: Plant, lines: Path) -> None:
    plant("tests/model/test_a.py", COVERED.replace('"2b"', "1"))
    write_pages(tmp_path, plant, lines)
    assert problems(tmp_path, lines) == ["lines.toml: rule 2b has no test"]


def test_a_test_of_an_unknown_rule_is_a_problem(tmp_path: Path, plant: Plant, lines: Path) -> None:
    plant("tests/model/test_a.py", COVERED.replace('"2b"', '"2b", 3'))
    write_pages(tmp_path, plant, lines)
    assert problems(tmp_path, lines) == ["tests/model/test_a.py: there is no rule 3"]


def test_a_page_that_is_missing_or_older_than_the_tests_is_a_problem(
    tmp_path: Path, plant: Plant, lines: Path
) -> None:
    stale = [f"{page}: out of date; run `make semantics`" for page in (RULES_PAGE, TESTS_PAGE)]
    plant("tests/model/test_a.py", COVERED)
    assert problems(tmp_path, lines) == stale
    write_pages(tmp_path, plant, lines)
    plant("tests/model/test_a.py", COVERED.replace("test_a", "test_renamed"))
    assert problems(tmp_path, lines) == stale[1:]


def test_one_page_has_the_rules_and_the_other_their_tests(
    tmp_path: Path, plant: Plant, lines: Path
) -> None:
    plant("tests/model/test_a.py", COVERED)
    written = pages(tmp_path, lines)
    assert "## Names\n\n| rule | behaviour |\n| --- | --- |\n| 1 | one |\n" in written[RULES_PAGE]
    assert "| 1 | `tests/model/test_a.py`: test_a, test_b |" in written[TESTS_PAGE]


def test_a_module_level_mark_applies_to_all_its_tests(
    tmp_path: Path, plant: Plant, lines: Path
) -> None:
    plant("tests/model/test_a.py", "pytestmark = pytest.mark.semantics(1)\ndef test_a(): ...\n")
    assert "| 1 | `tests/model/test_a.py`: test_a |" in pages(tmp_path, lines)[TESTS_PAGE]
