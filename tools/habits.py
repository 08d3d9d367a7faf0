"""Checks two rules of docs/style.md that the linter does not cover.

A suppression must have a code and a reason, and a TODO must refer to an issue.
"""

from __future__ import annotations

import io
import re
import tokenize
from typing import TYPE_CHECKING

from tree import CODE, name_of, python_files

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = ["problems"]

# For each kind of suppression: a pattern that detects it, the required format, and an example.
SUPPRESSIONS = (
    (
        re.compile(r"#\s*(ruff:\s*)?noqa", re.IGNORECASE),
        re.compile(r"# noqa: [A-Z]+[0-9]+(, [A-Z]+[0-9]+)* -- \S"),
        "# noqa: CODE -- reason",
    ),
    (
        re.compile(r"#\s*type:\s*ignore"),
        re.compile(r"# type: ignore\[[a-z-]+(, ?[a-z-]+)*\]  # (?!noqa)\S"),
        "# type: ignore[code]  # reason",
    ),
    (
        re.compile(r"#\s*pyright:"),
        re.compile(r"# pyright: ignore\[\w+(, ?\w+)*\]  # (?!noqa)\S"),
        "# pyright: ignore[code]  # reason",
    ),
    (
        re.compile(r"#\s*pragma:"),
        re.compile(r"# pragma: no (cover|branch) -- \S"),
        "# pragma: no cover -- reason",
    ),
)
UNFINISHED = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b")
WITH_ISSUE = re.compile(r"\bTODO\(#[0-9]+\): \S")


def problems(root: Path) -> list[str]:
    """Return a problem for each malformed suppression and each TODO without an issue."""
    found: list[str] = []
    for path in python_files(root, *CODE):
        name = name_of(path, root)
        for line, comment in _comments(path.read_text(encoding="utf-8")):
            found += [f"{name}:{line}: {problem}" for problem in _in_comment(comment)]
    return found


def _comments(source: str) -> Iterator[tuple[int, str]]:
    for token in tokenize.generate_tokens(io.StringIO(source).readline):
        if token.type == tokenize.COMMENT:
            yield token.start[0], token.string


def _in_comment(comment: str) -> Iterator[str]:
    for mark, form, shown in SUPPRESSIONS:
        if mark.search(comment) and not form.search(comment):
            yield f"write a suppression as `{shown}`"
    if UNFINISHED.search(comment) and not WITH_ISSUE.search(comment):
        yield "mark unfinished work as `TODO(#issue): task`"
