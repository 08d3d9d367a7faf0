"""Parses definitions files, tolerating comments and trailing commas, and iterates their items."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Any

from ...common.advice import did_you_mean
from ...common.json_values import MAX_NESTING, check_json, kind_of
from ...common.userfiles import decode_text
from ..from_json import JsonObject

MAX_FILE_SIZE = 256 << 20
"""The maximum size of a definitions file, in bytes."""
MAX_SPELLING_CHECKS = 50
"""The number of unknown fields of one item that are compared with the known ones."""
# An unclosed string or comment matches, too. Otherwise the search would read the rest of the text
# again from every later quote or `/*`.
_STRING = r'("[^"\\]*(?:\\.[^"\\]*)*"?)'
_COMMENT = re.compile(rf"{_STRING}|//[^\n]*|#[^\n]*|/\*(?:.*?\*/|(.*))", re.DOTALL)
"""Matches a string literal (group 1) or a comment, which is unclosed if group 2 matches."""
_TRAILING_COMMA = re.compile(rf"{_STRING}|,(?=\s*+[}}\]])", re.DOTALL)
"""Matches a string literal or a trailing comma."""


class DefinitionsError(ValueError):
    """The definitions are invalid. The message gives the location and the reason."""


def read_definitions(data: str | bytes) -> dict[str, Any]:
    """Parse a definitions file: JSON in UTF-8 or UTF-16, with optional comments and trailing
    commas.

    Raises:
        DefinitionsError: The content is not a JSON object. For a syntax error, the message gives
            the line. For a value that JSON does not allow, such as `NaN`, it gives the path.
    """
    try:
        text = data.removeprefix("\ufeff") if isinstance(data, str) else decode_text(data)
        found = _parsed(text)
        check_json(found)
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, column {error.colno}"
        raise DefinitionsError(f"invalid JSON: {where}: {error.msg}") from None
    except RecursionError:
        raise DefinitionsError(f"invalid JSON: nested more than {MAX_NESTING} deep") from None
    except ValueError as error:
        raise DefinitionsError(f"invalid JSON: {error}") from None
    return checked(found)


def checked(found: Any) -> dict[str, Any]:
    """Return the definitions as a dict. Raises `DefinitionsError` if they are not a mapping."""
    if not isinstance(found, Mapping):
        raise DefinitionsError(f"definitions must be a JSON object, not {kind_of(found)}")
    return dict(found)


def misspelled(given: Iterable[str], known: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each unknown name that resembles a known one.

    Other unknown names are assumed to come from another RabbitMQ version or a plugin, and are
    ignored.
    """
    known = set(known)
    unknown = (name for name in given if name not in known)
    for name in sorted(islice(unknown, MAX_SPELLING_CHECKS)):
        if advice := did_you_mean(name, known):
            yield f"unknown field {name}{advice}"


def _parsed(text: str) -> Any:
    try:
        return json.loads(text, parse_int=_integer)
    except json.JSONDecodeError:
        # Substitute spaces, so that line and column numbers in errors stay correct.
        text = _TRAILING_COMMA.sub(lambda part: part[1] or " ", _COMMENT.sub(_blank_comment, text))
        return json.loads(text, parse_int=_integer)


def _blank_comment(part: re.Match[str]) -> str:
    if part[2] is not None:
        raise json.JSONDecodeError("Unterminated comment", part.string, part.start())
    return part[1] or "\n".join(" " * len(line) for line in part[0].split("\n"))


def _integer(digits: str) -> int:
    # `int` rejects thousands of digits without a location. Far fewer make `check_json` give one.
    return int(digits[:30])


def items(definitions: Mapping[str, Any], section: str) -> Iterator[JsonObject]:
    """Yield the items of a section, which may be absent. Raises `DefinitionsError`."""
    found = definitions.get(section) or []
    if not isinstance(found, list):
        raise DefinitionsError(f"{section}: expected a list, not {kind_of(found)}")
    for number, fields in enumerate(found):
        where = f"{section}[{number}]"
        if not isinstance(fields, dict):
            raise DefinitionsError(f"{where}: expected an object, not {kind_of(fields)}")
        name = fields.get("name")
        yield JsonObject(fields, f"{where} {name!r:.100}" if isinstance(name, str) else where)
