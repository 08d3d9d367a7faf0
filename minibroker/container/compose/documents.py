"""Parses a Compose file into dicts, lists, text and `None`.

PyYAML's loaders implement YAML 1.1, in which `22:22` is a number and `no` is false. The values are
therefore built from its parser's events, which also ensures that no tag can construct an object.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from ...node.option_table import OptionError
from .text_files import read_file, shown

MAX_DEPTH, MAX_VALUES = 50, 500_000
"""The limits of a file's nesting, and of its number of values once the aliases are expanded.

Deeper nesting could exhaust the stack, and nested aliases grow exponentially.
"""
_NULLS = {"", "~", "null", "Null", "NULL"}


@dataclass(frozen=True, slots=True)
class Replacement:
    """A value with the tag `!override`, or `None` for `!reset`. It discards earlier values."""

    value: Any


def read_documents(path: Path) -> list[dict[str, Any]]:
    """Return the documents in a file. Raises `OptionError`, which never quotes the content."""
    text = read_file(path)
    try:
        documents = [each for each in _Builder(text).documents() if each is not None]
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        place = f" at line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise OptionError(f"{shown(path)}: invalid YAML{place}") from None
    except ValueError as error:
        raise OptionError(f"{shown(path)}: {error}") from None
    if not all(isinstance(each, dict) for each in documents):
        raise OptionError(f"{shown(path)} is not a Compose file: expected a mapping with services")
    return documents


class _Builder:
    def __init__(self, text: str) -> None:
        self._events = yaml.parse(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        self._anchors: dict[str, tuple[Any, int]] = {}
        self._count = 0

    def documents(self) -> list[Any]:
        return [self._value(each, 0) for each in self._events if isinstance(each, yaml.NodeEvent)]

    def _value(self, event: Any, depth: int) -> Any:
        line, before = f"line {event.start_mark.line + 1}", self._count
        if depth > MAX_DEPTH:
            raise ValueError(f"{line}: the values are nested more than {MAX_DEPTH} levels deep")
        if before > MAX_VALUES:
            raise ValueError(f"{line}: more than {MAX_VALUES:,} values, with aliases expanded")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise ValueError(f"{line}: unknown alias; quote a value that starts with *")
            value, size = self._anchors[event.anchor]
            self._count += size
            return value
        self._count += 1
        if isinstance(event, yaml.ScalarEvent):
            value = None if event.implicit[0] and event.value in _NULLS else event.value
        else:
            value = []
            while not isinstance(child := next(self._events), yaml.CollectionEndEvent):
                value.append(self._value(child, depth + 1))
            value = _mapping(value, line) if isinstance(event, yaml.MappingStartEvent) else value
        if event.tag in {"!reset", "!override"}:
            value = Replacement(value if event.tag == "!override" else None)
        if event.anchor:
            self._anchors[event.anchor] = value, self._count - before
        return value


def _mapping(items: list[Any], line: str) -> dict[str, Any]:
    """Pair keys and values. A mapping's own keys override the keys merged with `<<`."""
    found: dict[str, Any] = {}
    for key, value in zip(items[::2], items[1::2], strict=True):
        if not isinstance(key, str):
            raise ValueError(f"{line}: a key of this mapping is not text; quote any {{{{...}}}}")
        if key != "<<":
            found[key] = value
            continue
        for each in value if isinstance(value, list) else [value]:
            if not isinstance(each, dict):
                raise ValueError(f"{line}: << requires a mapping or a list of mappings")
            found = each | found
    return found
