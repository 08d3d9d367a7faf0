"""The file that a value is from, and the limit on the expanded size of its project.

Aliases, variables, ranges and references multiply each other, so all files share one budget. A
value that is read again counts again, so the budget limits time as well as memory.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from ...common.userfiles import expand_home, utf8_text
from ...node.option_error import OptionError
from .text_files import read_file, shown

MAX_VALUES, MAX_TEXT = 2_000_000, 128 << 20


class ProjectTooLarge(Exception):
    """The budget is used up. Unlike an `OptionError`, this is never skipped with an unused part."""


@dataclass(slots=True)
class Budget:
    """The number of values and characters that a project has used, and its files and variables."""

    values: int = 0
    text: int = 0
    files: set[Path] = field(default_factory=set)
    variables: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class Source:
    """The file that a value is from."""

    file: Path
    directory: Path
    """The base of relative paths."""
    variables: Mapping[str, str] = field(repr=False)
    """The variables for interpolation."""
    budget: Budget

    def path(self, text: str) -> Path:
        """Return the absolute form of a local path in the file."""
        return Path(os.path.normpath(self.directory / expand_home(text)))

    def variable(self, name: str) -> str | None:
        """Return the value of a variable, or `None` if it is not set."""
        if name in self.variables:
            self.budget.variables.add(name)
        return self.variables.get(name)

    def read(self) -> str:
        """Return the text of the file. Raises `OptionError` or `ProjectTooLarge`."""
        data = self.read_bytes()
        try:
            return utf8_text(data)
        except ValueError as error:
            raise OptionError(f"{shown(self.file)}: {error}") from None

    def read_bytes(self) -> bytes:
        """Return the content of the file. Raises `OptionError` or `ProjectTooLarge`."""
        self.budget.files.add(self.file)
        data = read_file(self.file)
        self.count(1, len(data))
        return data

    def counted(self, text: str) -> str:
        """Count a text as one value, and return it. Raises `ProjectTooLarge`."""
        self.count(1, len(text))
        return text

    def count(self, values: int, text: int = 0) -> None:
        """Add values and characters to the project's size. Raises `ProjectTooLarge`."""
        self.budget.values += values
        self.budget.text += text
        if self.budget.values > MAX_VALUES or self.budget.text > MAX_TEXT:
            raise ProjectTooLarge(
                f"{shown(self.file)}: the project is larger than the limit: it expands to more "
                f"than {MAX_VALUES:,} values or {MAX_TEXT >> 20} MiB of text"
            )
