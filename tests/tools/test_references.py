"""The generated reference pages match the tables and docstrings in the source."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.model.arguments.table import QUEUE_ARGUMENTS
from minibroker.node.option_table import OPTIONS
from references import pages, problems

if TYPE_CHECKING:
    from pathlib import Path


def test_the_pages_have_every_option_and_argument() -> None:
    generated = pages()
    for option in OPTIONS:
        assert f"| `--{option.name}" in generated["docs/reference/settings.md"]
    for name in QUEUE_ARGUMENTS:
        assert f"| `{name}` |" in generated["docs/reference/arguments.md"]


def test_a_page_that_is_missing_or_stale_is_a_problem(tmp_path: Path) -> None:
    for name, text in pages().items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, encoding="utf-8")
    assert problems(tmp_path) == []
    (tmp_path / "docs/reference/settings.md").write_text("old")
    (tmp_path / "docs/reference/transport-options.md").unlink()
    stale = "out of date; run `make references`"
    assert problems(tmp_path) == [
        f"docs/reference/settings.md: {stale}",
        f"docs/reference/transport-options.md: {stale}",
    ]
