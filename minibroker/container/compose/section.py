"""A mapping of the Compose model, which several files may contribute to.

Values are merged, checked and interpolated only when they are read, so that an error in an unused
part of a file has no effect.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ...node.option_error import OptionError
from .documents import Replacement
from .source import Source
from .text_files import shown
from .variables import interpolate

_QUOTED = re.compile(r"""'([^']*+)'|"((?:[^"\\]|\\.)*+)"|\\(.)""", re.DOTALL)
_WORD = re.compile(rf"""(?:[^ \t\r\n'"\\]++|{_QUOTED.pattern})++|(?P<open>['"\\])""", re.DOTALL)
"""A shell word, as for `shlex.split`, whose time is quadratic in the length of a word."""


type Layer = tuple[Any, Source]


@dataclass(slots=True)
class Section:
    """A mapping. Every method raises `OptionError` for an invalid value."""

    layers: list[Layer] = field(repr=False)
    """Each file's mapping, in the order of merging."""
    name: str = ""
    """The dotted path, for messages."""
    unset: set[str] = field(default_factory=set)
    """The missing variables that the values read so far refer to. Subsections share the set."""

    @property
    def source(self) -> Source:
        """The last file that contributes to the mapping."""
        return self.layers[-1][1]

    def error(self, key: str, text: str, source: Source | None = None) -> OptionError:
        """Return an error about a key, which names the file."""
        source = source or (self.values(key) or self.layers)[-1][1]
        return OptionError(f"{shown(source.file)}: {self._name_of(key)}: {text}")

    def names(self) -> list[str]:
        """Return the keys of the mapping."""
        return list(dict.fromkeys(key for mapping, _ in self.layers for key in mapping))

    def values(self, key: str) -> list[Layer]:
        """Return the raw values of a key since its last `!reset` or `!override`."""
        found: list[Layer] = []
        for mapping, source in self.layers:
            source.count(1)
            if isinstance(value := mapping.get(key), Replacement):
                found, value = [], value.value
            if value is not None:
                found.append((value, source))
        return found

    def text(self, key: str) -> str:
        """Return a scalar, or an empty string if it is missing."""
        return "".join(self._text(key, *each) for each in self.values(key)[-1:])

    def path(self, key: str) -> Path | None:
        """Return a local path, or `None` if it is missing."""
        return self.values(key)[-1][1].path(text) if (text := self.text(key)) else None

    def texts(self, key: str) -> list[str]:
        """Return the scalars of a list, or the keys of a mapping."""
        return [self._text(key, *each) for each in self._items(key)]

    def command(self, key: str) -> list[str] | None:
        """Return the words of a command, which a later file replaces instead of extending."""
        if not (values := self.values(key)):
            return None
        value, source = values[-1]
        if isinstance(value, list):
            return [self._text(key, each, source) for each in value]
        words = []
        for word in _WORD.finditer(self._text(key, value, source)):
            if word["open"]:
                raise self.error(key, "a quotation is not closed")
            words.append(source.counted(_QUOTED.sub(_unquoted, word[0])))
        return words

    def section(self, key: str, short: str = "") -> Section:
        """Return a nested mapping. In the short syntax, a scalar is the value of its `short`."""
        return self._section(key, self.values(key), short)

    def sections(self, key: str, short: str) -> list[Section]:
        """Return the mappings in a list, with the short syntax of `section`."""
        return [self._section(key, [each], short) for each in self._items(key, is_list=True)]

    def assignments(self, key: str) -> dict[str, str | None]:
        """Return a mapping or a list of `NAME=VALUE`. A name alone takes the project's value."""
        found: dict[str, str | None] = {}
        for value, source in self.values(key):
            if isinstance(value, dict):
                part = self._section(key, [(value, source)], "")
                for name in value:
                    inherited = source.variable(name) if value[name] is None else None
                    found[name] = part.text(name) if part.values(name) else inherited
                continue
            for each in value if isinstance(value, list) else [value]:
                name, equals, text = self._text(key, each, source).partition("=")
                found[name] = text if equals else source.variable(name)
        return found

    def _name_of(self, key: str) -> str:
        return f"{self.name}.{key}".strip(".")

    def _items(self, key: str, is_list: bool = False) -> list[Layer]:
        kinds = list if is_list else (list, dict)
        return [
            (each, source)
            for value, source in self.values(key)
            for each in (value if isinstance(value, kinds) else [value])
        ]

    def _section(self, key: str, values: list[Layer], short: str) -> Section:
        layers = []
        for value, source in values:
            source.count(1)
            if not isinstance(value, dict) and not short:
                raise self.error(key, "expected a mapping", source)
            layers.append((value if isinstance(value, dict) else {short: value}, source))
        return Section(layers, self._name_of(key), self.unset)

    def _text(self, key: str, value: Any, source: Source) -> str:
        try:
            if not isinstance(value, str):
                raise ValueError("expected text, a number or a boolean")
            text = interpolate(value, source, self.unset)
            if "\0" in text:
                raise ValueError("must not contain a null character")
        except ValueError as error:
            raise self.error(key, str(error), source) from None
        return text


def _unquoted(match: re.Match[str]) -> str:
    return match[1] or match[3] or re.sub(r'\\(["\\])', r"\1", match[2] or "")
