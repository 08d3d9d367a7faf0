"""Compose's interpolation, and its format for `.env` and `env_file`."""

from __future__ import annotations

import glob
import re
from collections import ChainMap
from collections.abc import Mapping
from dataclasses import replace
from typing import cast

from ...node.option_error import OptionError
from .source import Source
from .text_files import shown

MAX_NESTING = 20
_REFERENCE = re.compile(r"\$(?:\$|\{|([A-Za-z_]\w*))", re.ASCII)
_BRACED = re.compile(r"([A-Za-z_]\w*)(?:(:?)([-+?])(.*))?", re.ASCII | re.DOTALL)
_BRACE = re.compile("[{}]")
_BLANK = re.compile(r"(?:\s++|#.*+)*+")
_ASSIGNMENT = re.compile(
    r"""(?:export[ \t]++)?([\w.\[\]-]++)[ \t]*+
    (?: [=:][ \t]*+ (?: "((?:[^"\\]|\\.)*+)" | '((?:[^'\\]|\\.)*+)' | (?!["'])([^\n]*+) ) | $ )""",
    re.VERBOSE | re.DOTALL | re.MULTILINE,
)
_ESCAPES = dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)) | {"$": "$$"}


class _Incomplete(str):
    """A value from an environment file that refers to a variable which is not set."""

    __slots__ = ()


def chain(*variables: Mapping[str, str]) -> Mapping[str, str]:
    """Return a view of several mappings, of which the first with a name wins. Nothing is copied."""
    return ChainMap(*cast("tuple[dict[str, str], ...]", variables))


def note_if_incomplete(name: str, value: str, unset: set[str]) -> str:
    """Return a variable's value, and add a note to `unset` if a part of it is missing."""
    if isinstance(value, _Incomplete):
        unset.add(f"a name after $ in {name} (single quotes keep a dollar sign)")
    return value


def interpolate(text: str, source: Source, unset: set[str], depth: int = 0) -> str:
    """Replace `$NAME` and the forms of `${NAME}`, and add the missing names to `unset`.

    Raises:
        ValueError: The syntax is invalid, or a required variable is missing.
    """
    parts, position = list[str](), 0
    source.counted(text)
    while match := _REFERENCE.search(text, position):
        parts.append(text[position : match.start()])
        position = match.end()
        if match[0] == "${":
            position = _closing_brace(text, position)
            value = _braced(text[match.end() : position - 1], source, unset, depth)
        elif name := match[1]:
            value = note_if_incomplete(name, source.variable(name) or "", unset)
            if name not in source.variables:  # the name may be the rest of a password
                is_whole = match[0] == text or ("_" in name and name.isupper())
                unset.add(name if is_whole else "a name after $ (write $$ for a dollar sign)")
        else:
            value = "$"
        parts.append(source.counted(value))
    return "".join(parts) + text[position:]


def _closing_brace(text: str, start: int) -> int:
    level = 1
    for brace in _BRACE.finditer(text, start):
        level += 1 if brace[0] == "{" else -1
        if not level:
            return brace.end()
    raise ValueError("${ is not closed; write $$ for a dollar sign")


def _braced(text: str, source: Source, unset: set[str], depth: int) -> str:
    if depth > MAX_NESTING:
        raise ValueError(f"${{...}} is nested more than {MAX_NESTING} levels deep")
    if not (match := _BRACED.fullmatch(text)):
        raise ValueError("unsupported form of ${...}; write $$ for a dollar sign")
    name, colon, operator, argument = match.groups()
    value = source.variable(name) or ""
    is_set = bool(value) if colon else name in source.variables
    if operator == ("+" if is_set else "-"):
        return interpolate(argument, source, unset, depth + 1)
    if operator == "?" and not is_set:
        raise ValueError(f"the variable {name} is required" + (argument and f": {argument}"))
    if not operator and not is_set:
        unset.add(name)
    return note_if_incomplete(name, value, unset)


def read_env_file(source: Source, is_raw: bool = False) -> dict[str, str]:
    """Return the variables in a file, which may refer to the source's. Raises `OptionError`."""
    path = source.file
    if not path.exists():
        examples = sorted(path.parent.glob(f"{glob.escape(path.name)}.*"))
        hint = f"; create it, for example from {shown(examples[0])}" if examples else ""
        raise OptionError(f"the environment file {shown(path)} does not exist{hint}")
    text, position = source.read(), 0
    source.count(text.count("\n"))
    if is_raw:
        return dict(re.findall(r"(?m)^[ \t]*+([^#=\s]++)=(.*)", text))
    found: dict[str, str] = {}
    known = replace(source, variables=chain(source.variables, found))
    while (blank := _BLANK.match(text, position)) and (position := blank.end()) < len(text):
        try:
            if not (match := _ASSIGNMENT.match(text, position)):
                raise ValueError("expected NAME=VALUE, with any quotes closed")
            if (value := _value(match, known)) is not None:
                found[match[1]] = value
        except ValueError as error:
            line = text.count("\n", 0, position) + 1
            raise OptionError(f"{shown(path)}: line {line}: {error}") from None
        position = match.end()
    return found


def _value(match: re.Match[str], source: Source) -> str | None:
    name, double_quoted, single_quoted, plain = match.groups()
    if single_quoted is not None:
        return single_quoted.replace("\\'", "'")
    if double_quoted is not None:
        text = re.sub(r"\\(.)", lambda each: _ESCAPES.get(each[1], each[0]), double_quoted)
    elif plain is not None:
        text = plain.partition(" #")[0].rstrip()
    else:
        return source.variable(name)
    unset: set[str] = set()
    value = interpolate(text, source, unset)
    return _Incomplete(value) if unset else value
