"""Reads the examples of a page of the manual, for the tests that run them."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent

ROOT = Path(__file__).resolve().parents[2]
GUIDE_FOLDERS = "backends", "client", "embedding", "jobs", "server", "testing"
GUIDE_PAGES = "how-do-i", "installation", "troubleshooting", "tutorial", "urls"
EXAMPLE = re.compile(
    r"(?P<markers>(?:^ *<!--.*-->\n+)*)"
    r"^ *```(?P<language>\w*) ?(?P<file>\S*)\n(?P<text>(?s:.*?))^ *```$",
    re.MULTILINE,
)


@dataclass(slots=True)
class Example:
    """A fenced block. `file` is the name after its language, if it has one."""

    line: int
    language: str
    file: str
    text: str
    markers: list[str]

    def marked(self, name: str) -> list[str]:
        """Return the value of each `<!-- name: value -->` or `<!-- name -->` before the block."""
        parts = (marker.partition(": ") for marker in self.markers)
        return [value for key, _, value in parts if key == name]


def is_guide(page: str) -> bool:
    """Return whether a page such as `"docs/tutorial.md"` is a guide."""
    name = page.removeprefix("docs/").removesuffix(".md")
    folder, _, title = name.rpartition("/")
    return name in GUIDE_PAGES or (folder in GUIDE_FOLDERS and title != "limits")


def guides() -> list[str]:
    """Return the path of each guide page, relative to the repository."""
    pages = (path.relative_to(ROOT).as_posix() for path in ROOT.glob("docs/**/*.md"))
    return sorted(filter(is_guide, pages))


def read(page: str) -> str:
    """Return the text of a page such as `"docs/tutorial.md"`."""
    return (ROOT / page).read_text(encoding="utf-8")


def examples_in(text: str) -> list[Example]:
    """Return the examples of a Markdown text, without their indentation."""
    return [
        Example(
            text.count("\n", 0, found.start("text")) + 1,
            found["language"],
            found["file"],
            dedent(found["text"]),
            re.findall(r"<!-- (.*) -->", found["markers"]),
        )
        for found in EXAMPLE.finditer(text)
    ]


def examples(page: str) -> list[Example]:
    """Return the examples of a page."""
    return examples_in(read(page))


def example(page: str, containing: str) -> str:
    """Return the text of the page's only example that contains `containing`."""
    (text,) = [each.text for each in examples(page) if containing in each.text]
    return text


def write_file(block: Example, folder: Path) -> None:
    """Save an example that has a file name."""
    path = folder / block.file
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(block.text, encoding="utf-8")


def write_files(page: str, folder: Path) -> None:
    """Save the page's examples that have a file name. Of two with one name, the later one stays."""
    for block in examples(page):
        if block.file:
            write_file(block, folder)
