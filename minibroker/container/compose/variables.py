"""Compose's interpolation, and its format for `.env` and `env_file`."""

from __future__ import annotations

import glob
import re
from collections import ChainMap
from collections.abc import Mapping
from pathlib import Path

from ...node.option_table import OptionError
from .text_files import MAX_LENGTH, read_file, shown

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


def note_if_incomplete(name: str, value: str, unset: set[str]) -> str:
    """Return a variable's value, and add a note to `unset` if a part of it is missing."""
    if isinstance(value, _Incomplete):
        unset.add(f"a name after $ in {name} (single quotes keep a dollar sign)")
    return value


def interpolate(text: str, variables: Mapping[str, str], unset: set[str], depth: int = 0) -> str:
    """Replace `$NAME` and the forms of `${NAME}`, and add the missing names to `unset`.

    Raises:
        ValueError: The syntax is invalid, or a required variable is missing.
    """
    result, position = "", 0
    while match := _REFERENCE.search(text, position):
        result += text[position : match.start()]
        position = match.end()
        if match[0] == "${":
            position = _closing_brace(text, position)
            result += _braced(text[match.end() : position - 1], variables, unset, depth)
        elif name := match[1]:
            result += note_if_incomplete(name, variables.get(name, ""), unset)
            if name not in variables:  # the name may be the rest of a password
                is_whole = match[0] == text or ("_" in name and name.isupper())
                unset.add(name if is_whole else "a name after $ (write $$ for a dollar sign)")
        else:
            result += "$"
        if len(result) > MAX_LENGTH:
            raise ValueError(f"the value is larger than the limit of {MAX_LENGTH >> 20} MiB")
    return result + text[position:]


def _closing_brace(text: str, start: int) -> int:
    level = 1
    for brace in _BRACE.finditer(text, start):
        level += 1 if brace[0] == "{" else -1
        if not level:
            return brace.end()
    raise ValueError("${ is not closed; write $$ for a dollar sign")


def _braced(text: str, variables: Mapping[str, str], unset: set[str], depth: int) -> str:
    if depth > MAX_NESTING:
        raise ValueError(f"${{...}} is nested more than {MAX_NESTING} levels deep")
    if not (match := _BRACED.fullmatch(text)):
        raise ValueError("unsupported form of ${...}; write $$ for a dollar sign")
    name, colon, operator, argument = match.groups()
    value = variables.get(name, "")
    is_set = bool(value) if colon else name in variables
    if operator == ("+" if is_set else "-"):
        return interpolate(argument, variables, unset, depth + 1)
    if operator == "?" and not is_set:
        raise ValueError(f"the variable {name} is required" + (argument and f": {argument}"))
    if not operator and not is_set:
        unset.add(name)
    return note_if_incomplete(name, value, unset)


def read_env_file(path: Path, outer: Mapping[str, str], is_raw: bool = False) -> dict[str, str]:
    """Return the variables in a file, whose values may refer to `outer`. Raises `OptionError`."""
    if not path.exists():
        examples = sorted(path.parent.glob(f"{glob.escape(path.name)}.*"))
        hint = f"; create it, for example from {shown(examples[0])}" if examples else ""
        raise OptionError(f"the environment file {shown(path)} does not exist{hint}")
    text, position = read_file(path), 0
    if is_raw:
        return dict(re.findall(r"(?m)^[ \t]*+([^#=\s]++)=(.*)", text))
    found: dict[str, str] = {}
    known = ChainMap(dict(outer), found)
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


def _value(match: re.Match[str], variables: Mapping[str, str]) -> str | None:
    name, double_quoted, single_quoted, plain = match.groups()
    if single_quoted is not None:
        return single_quoted.replace("\\'", "'")
    if double_quoted is not None:
        text = re.sub(r"\\(.)", lambda each: _ESCAPES.get(each[1], each[0]), double_quoted)
    elif plain is not None:
        text = plain.partition(" #")[0].rstrip()
    else:
        return variables.get(name)
    unset: set[str] = set()
    value = interpolate(text, variables, unset)
    return _Incomplete(value) if unset else value
