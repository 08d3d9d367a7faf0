"""The check for missing paths in the documentation."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from doc_paths import EXEMPT, problems

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture(autouse=True)
def _tree(plant) -> None:
    plant("minibroker/model/queues/ready.py")
    plant("docs/flow.md")


@pytest.mark.parametrize(
    "text",
    [
        "`minibroker/model/queues/ready.py`",
        "`queues/ready.py` and `ready.py`",
        "`minibroker/model/queues/ready.py::test_it`, `ready.py:12`",
        "`minibroker/`, `queues/`, `minibroker/model/queues/`",
        "`queues/*.py`",
        "`a.b.c`, `amq.*`, `queue.Queue`, `1/2`, `and/or`, `make test`",
        "```\nno/such.py `no/such.py`\n```",
    ],
)
def test_existing_paths_are_accepted(tmp_path: Path, plant, text: str) -> None:
    plant("README.md", text)
    assert problems(tmp_path) == []


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("`minibroker/queues/gone.py`", "no such path: minibroker/queues/gone.py"),
        ("`eady.py`", "no such path: eady.py"),
        ("`gone/`", "no such path: gone/"),
        ("`queues/*.md`", "no such path: queues/*.md"),
        ("`gone.py::test_it`", "no such path: gone.py"),
        ("```\n```\n`gone.md`", "no such path: gone.md"),
    ],
)
def test_missing_paths_are_reported(tmp_path: Path, plant, text: str, name: str) -> None:
    plant("README.md", text)
    (problem,) = problems(tmp_path)
    assert problem.endswith(name)


def test_exempt_pages_and_pages_outside_the_docs_are_skipped(tmp_path: Path, plant) -> None:
    for name in ("tests/notes.md", *EXEMPT):
        plant(name, "`gone.py`")
    assert problems(tmp_path) == []


def test_a_page_named_in_the_source_must_exist(tmp_path: Path, plant) -> None:
    plant("minibroker/a.py", "# see docs/flow.md\n# and docs/gone.md\n")
    assert problems(tmp_path) == ["minibroker/a.py:2: no such path: docs/gone.md"]
