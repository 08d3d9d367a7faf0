"""docs/index.md links to every page."""

from __future__ import annotations

from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"


def test_the_index_has_each_page() -> None:
    index = (DOCS / "index.md").read_text(encoding="utf-8")
    pages = [
        path.relative_to(DOCS).as_posix() for path in (*DOCS.glob("*.md"), *DOCS.glob("api/*.md"))
    ]
    assert [name for name in pages if f"]({name})" not in index] == ["index.md"]
