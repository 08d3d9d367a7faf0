"""Builds the site's table for docs/reference/kombu-names.md: Kombu's public names and the client's.

The names are read from the installed Kombu and looked up in `minibroker_client`. kombu_names.toml
supplies the replacements and explanations that cannot be derived from the code.

The check fails if a missing name has no explanation, or if an entry in kombu_names.toml is unused.
It is skipped if the installed Kombu is not the version that kombu_names.toml names as `reviewed`.
With a newer Kombu, the table marks a new name that the client lacks as not reviewed.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
import tomllib
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kombu_source import Name, assigned_attributes, folder_of, inherited, modules_of
from table_text import table

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["name_table", "problems"]

ANSWERS = Path(__file__).with_name("kombu_names.toml")
OURS = "minibroker_client"
SAME = "same name"
ABSENT = "not available"
UNANSWERED = "not reviewed yet"


@dataclass(frozen=True, slots=True)
class Row:
    """A Kombu name and its equivalent in the client."""

    namespace: str
    """The module or class that contains the name."""
    name: str
    equivalent: str
    text: str = ""


class Answers:
    """The tables of kombu_names.toml, which map names or glob patterns to text for the page."""

    def __init__(self, path: Path) -> None:
        with path.open("rb") as file:
            self.tables: dict[str, Any] = tomllib.load(file)
        self.reviewed: str = self.tables.pop("reviewed")
        self._used: set[tuple[str, str]] = set()

    def of(self, title: str, name: str) -> str:
        """Return the text of the first entry in a table that matches `name`, or ""."""
        for pattern, text in self.tables.get(title, {}).items():
            if name == pattern or fnmatchcase(name, pattern):
                self._used.add((title, pattern))
                return str(text)
        return ""

    def unused(self) -> Iterator[str]:
        """Yield the patterns that have not matched any name."""
        for title, texts in self.tables.items():
            yield from (name for name in texts if (title, name) not in self._used)


class Comparison:
    """A comparison of Kombu's public names with the client's."""

    def __init__(self, kombu: Path, answers: Answers) -> None:
        self.answers = answers
        self.modules = modules_of(kombu)
        amqp = folder_of("amqp")
        self.libraries = {} if amqp is None else {"amqp": modules_of(amqp)}

    def rows(self) -> Iterator[Row]:
        """Yield a row for each public Kombu name."""
        for module, names in sorted(self.modules.items()):
            url = self.answers.of("urls", module)
            why = "" if url else self.answers.of("absent_modules", module)
            if url or why:
                yield from (Row(module, name, url or ABSENT, why) for name in names or [""])
                continue
            ours = _resolve(module)
            for name, found in names.items():
                yield from self._compared(module, name, found, ours)

    def _compared(self, namespace: str, name: str, found: Name, owner: Any) -> Iterator[Row]:
        """Yield the row for a name, followed by the rows for its parameters and attributes."""
        full = f"{namespace}.{name}".lstrip(".")
        other = self.answers.of("elsewhere", full)
        if other:
            yield Row(namespace, name, other, self.answers.of("differs", full))
            return
        counterpart = self.answers.of("counterparts", full)
        if counterpart:
            yield Row(namespace, name, f"`{counterpart}`", self.answers.of("differs", full))
            ours = _resolve(counterpart)
        elif owner is not None and _has(owner, name):
            yield Row(namespace, name, SAME, self.answers.of("differs", full))
            ours = getattr(owner, name, None)
        else:
            yield Row(namespace, name, ABSENT, self.answers.of("absent", full) or UNANSWERED)
            return
        for parameter in found.parameters:
            if ours is None or _accepts(ours, parameter):
                continue
            argument = f"{name}({parameter})"
            other = self.answers.of("elsewhere", f"{namespace}.{argument}".lstrip("."))
            why = self.answers.of("absent", f"{namespace}.{argument}".lstrip("."))
            yield Row(namespace, argument, other or ABSENT, why or ("" if other else UNANSWERED))
        for member, inner in inherited(found, self.libraries).members.items():
            yield from self._compared(full, member, inner, ours)


@cache
def _resolve(name: str) -> Any:
    """Resolve a dotted name within the client package. Returns None if it does not exist."""
    found: Any = import_module(OURS)
    for part in filter(None, name.partition("(")[0].split(".")):
        if inspect.ismodule(found):
            try:
                found = import_module(f"{found.__name__}.{part}")
                continue
            except ImportError:
                pass
        found = getattr(found, part, None)
    return found


def _has(owner: Any, name: str) -> bool:
    return hasattr(owner, name) or (inspect.isclass(owner) and name in _instance_attributes(owner))


@cache
def _instance_attributes(owner: type) -> frozenset[str]:
    """Return the instance attributes that a class annotates or assigns to `self`."""
    found: set[str] = set()
    for each in owner.__mro__:
        if each.__module__.startswith(OURS):
            found.update(inspect.get_annotations(each))
            for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(each)))):
                if isinstance(node, ast.FunctionDef):
                    found.update(assigned_attributes(node))
    return frozenset(found)


@cache
def _parameters(function: Any) -> frozenset[str] | None:
    """Return a callable's parameter names, or None if they are unknown or it has `**kwargs`."""
    try:
        known = inspect.signature(function).parameters.values()
    except TypeError, ValueError:
        return None
    if any(each.kind is each.VAR_KEYWORD for each in known):
        return None
    return frozenset(each.name for each in known)


def _accepts(function: Any, parameter: str) -> bool:
    known = _parameters(function)
    return known is None or parameter in known


def name_table(kombu: Path | None = None, answers: Path = ANSWERS) -> str:
    """Return the table for the Kombu package in the folder `kombu`, or for the installed one."""
    grouped: dict[tuple[str, str, str], list[str]] = {}
    for row in Comparison(kombu or folder_of("kombu"), Answers(answers)).rows():
        grouped.setdefault((row.namespace, row.equivalent, row.text), []).append(row.name)
    rows = []
    for (namespace, equivalent, text), names in grouped.items():
        shown = " ".join(f"`{name}`" for name in names if name)
        rows.append((f"**{f'kombu.{namespace}'.rstrip('.')}** {shown}", equivalent, text))
    return table((f"Kombu {_installed()}", "`minibroker_client`", "Notes"), rows)


def problems(_root: Path, kombu: Path | None = None, answers: Path = ANSWERS) -> list[str]:
    """Return a problem for each unexplained name and each unused entry."""
    kombu = kombu or folder_of("kombu")
    known = Answers(answers)
    if kombu is None or known.reviewed != _installed():
        return []
    found = [
        f"{answers.name}: no entry for {f'{row.namespace}.{row.name}'.lstrip('.')!r}"
        for row in Comparison(kombu, known).rows()
        if row.text == UNANSWERED
    ]
    return found + [
        f"{answers.name}: the entry {name!r} matches no name" for name in known.unused()
    ]


def _installed() -> str:
    """Return the installed Kombu's major and minor version."""
    return ".".join(version("kombu").split(".")[:2])
