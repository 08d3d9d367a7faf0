"""Parses a Compose file into dicts, lists, text and `None`.

PyYAML's loaders implement YAML 1.1, in which `22:22` is a number and `no` is false. The values are
therefore built from its parser's events, which also ensures that no tag can construct an object.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import yaml

from ...common.userfiles import utf8_text
from ...node.option_error import OptionError
from .source import Source
from .text_files import shown

MAX_DEPTH = 50
"""The limit of a file's nesting. Deeper nesting could exhaust the stack."""
_NULLS = {"", "~", "null", "Null", "NULL"}


@dataclass(frozen=True, slots=True)
class Replacement:
    """A value with the tag `!override`, or `None` for `!reset`. It discards earlier values."""

    value: Any


def read_documents(source: Source) -> list[dict[str, Any]]:
    """Return the documents in a file. Raises `OptionError`, which never quotes the content."""
    path, data = source.file, source.read_bytes()
    try:
        documents = [each for each in _Builder(data, source).documents() if each is not None]
    except yaml.YAMLError as error:
        raise OptionError(f"{shown(path)}: {_cause(error, data)}") from None
    except ValueError as error:
        raise OptionError(f"{shown(path)}: {error}") from None
    if not all(isinstance(each, dict) for each in documents):
        raise OptionError(f"{shown(path)} is not a Compose file: expected a mapping with services")
    return documents


def _cause(error: yaml.YAMLError, data: bytes) -> str:
    try:
        text: str = yaml.reader.Reader(data).prefix(len(data))
    except yaml.reader.ReaderError:
        return _unreadable_cause(data)
    mark = getattr(error, "problem_mark", None)
    if mark is None:
        return "invalid YAML"
    cause = f"invalid YAML at line {mark.line + 1}, column {mark.column + 1}"
    rest = "".join(text.removeprefix("\ufeff").splitlines(keepends=True)[mark.line :])
    if rest.startswith("\t", mark.column):  # libyaml's own message does not always name the tab
        return f"{cause}: YAML does not allow a tab here; replace it with spaces"
    return cause


def _unreadable_cause(data: bytes) -> str:
    try:
        utf8_text(data)
    except ValueError as error:
        return str(error)
    return "invalid YAML: the file contains a control character; remove it"


class _Builder:
    def __init__(self, data: bytes, source: Source) -> None:
        self._events = yaml.parse(data, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
        self._anchors: dict[str, tuple[Any, int, int]] = {}
        """Each anchor's value, with its number of values and characters."""
        self._source = source

    def documents(self) -> list[Any]:
        return [self._value(each, 0) for each in self._events if isinstance(each, yaml.NodeEvent)]

    def _value(self, event: Any, depth: int) -> Any:
        line, budget = f"line {event.start_mark.line + 1}", self._source.budget
        values, text = budget.values, budget.text
        if depth > MAX_DEPTH:
            raise ValueError(f"{line}: the values are nested more than {MAX_DEPTH} levels deep")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise ValueError(f"{line}: unknown alias; quote a value that starts with *")
            value, values, text = self._anchors[event.anchor]
            self._source.count(values, text)
            return value
        self._source.counted(getattr(event, "value", ""))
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
            self._anchors[event.anchor] = value, budget.values - values, budget.text - text
        return value


def _mapping(items: list[Any], line: str) -> dict[str, Any]:
    """Pair keys and values. A mapping's own keys override the keys merged with `<<`."""
    found: dict[str, Any] = {}
    merged = [found]
    for key, value in zip(items[::2], items[1::2], strict=True):
        if not isinstance(key, str):
            raise ValueError(f"{line}: a key of this mapping is not text; quote any {{{{...}}}}")
        if key != "<<":
            found[key] = value
            continue
        for each in value if isinstance(value, list) else [value]:
            if not isinstance(each, dict):
                raise ValueError(f"{line}: << requires a mapping or a list of mappings")
            merged.append(each)
    return {key: value for each in reversed(merged) for key, value in each.items()}
