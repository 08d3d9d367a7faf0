"""Checks the paths in the documentation, and the pages that the source refers to.

A path is text in backticks that looks like a file of this project (`queues/ready.py`) or a folder
with a trailing slash. Its leading folders may be omitted. `make docs` checks the links.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from tree import PACKAGES, name_of, python_files, tree_files

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = ["problems"]

FENCE = re.compile(r"^\s*(```|~~~)")
QUOTED = re.compile(r"`([^`\s]+)`")
FILE = re.compile(r"[\w./*-]+\.(?:py|md|toml|typed)|[\w.*-]+/(?:[\w.*-]+/)*")
PAGE = re.compile(r"docs/[\w/-]+\.md")
# A test name or line number that follows the path.
SUFFIX = re.compile(r"(::\w+|:[0-9]+)$")

# Pages that may name files from earlier versions or from other projects.
EXEMPT = ("docs/changelog.md", "docs/upgrading.md")


def problems(root: Path) -> list[str]:
    """Return a problem for each missing path."""
    files = [name_of(path, root) for path in tree_files(root)]
    known = {f"/{file}" for file in files}
    known |= {f"/{file[: end + 1]}" for file in files for end in _slashes(file)}
    found: list[str] = []
    for page in _pages(root):
        name = name_of(page, root)
        for number, line in _prose(page):
            for quoted in QUOTED.findall(line):
                path = SUFFIX.sub("", quoted)
                if FILE.fullmatch(path) and not _exists(path, known):
                    found.append(f"{name}:{number}: no such path: {path}")
    return [*found, *_named_in_code(root)]


def _pages(root: Path) -> Iterator[Path]:
    for path in tree_files(root):
        name = name_of(path, root)
        in_docs = path.parent == root or name.startswith(("docs/", "examples/"))
        if path.suffix == ".md" and in_docs and name not in EXEMPT:
            yield path


def _prose(page: Path) -> Iterator[tuple[int, str]]:
    """Yield the number and text of each line outside fenced code blocks."""
    fenced = False
    for number, line in enumerate(page.read_text(encoding="utf-8").splitlines(), start=1):
        if FENCE.match(line):
            fenced = not fenced
        elif not fenced:
            yield number, line


def _slashes(file: str) -> Iterator[int]:
    return (index for index, letter in enumerate(file) if letter == "/")


def _exists(path: str, known: set[str]) -> bool:
    ending = f"/{path.removeprefix('./')}"
    if "*" in ending:
        pattern = re.compile(re.escape(ending).replace(r"\*", "[^/]*"))
        return any(pattern.search(each) for each in known)
    return any(each.endswith(ending) for each in known)


def _named_in_code(root: Path) -> Iterator[str]:
    """Yield a problem for each missing page that a message or comment refers to."""
    for path in python_files(root, *PACKAGES, "examples"):
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1):
            for page in PAGE.findall(line):
                if not (root / page).exists():
                    yield f"{name_of(path, root)}:{number}: no such path: {page}"
