"""Parses definitions files, tolerating comments and trailing commas, and iterates their items."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from ...common.advice import did_you_mean
from ...common.userfiles import decode_text
from ..from_json import JsonObject

_COMMENT = re.compile(r'("(?:[^"\\]|\\.)*")|//[^\n]*|/\*.*?\*/|#[^\n]*', re.DOTALL)
"""Matches a string literal or a comment."""
_TRAILING_COMMA = re.compile(r'("(?:[^"\\]|\\.)*")|,(?=\s*[}\]])', re.DOTALL)
"""Matches a string literal or a trailing comma."""


class DefinitionsError(ValueError):
    """The definitions are invalid. The message gives the location and the reason."""


def read_definitions(data: str | bytes) -> dict[str, Any]:
    """Parse a definitions file: JSON in UTF-8 or UTF-16, with optional comments and trailing
    commas.

    Raises:
        DefinitionsError: The content is not a JSON object. For a syntax error, the message gives
            the line.
    """
    try:
        text = data.removeprefix("\ufeff") if isinstance(data, str) else decode_text(data)
        found = _parsed(text)
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, column {error.colno}"
        raise DefinitionsError(f"invalid JSON: {where}: {error.msg}") from None
    except (ValueError, RecursionError) as error:
        raise DefinitionsError(f"invalid JSON: {error}") from None
    return checked(found)


def checked(found: Any) -> dict[str, Any]:
    """Return the definitions as a dict. Raises `DefinitionsError` if they are not a mapping."""
    if not isinstance(found, Mapping):
        raise DefinitionsError(f"definitions must be a JSON object, not {found!r:.60}")
    return dict(found)


def misspelled(given: Iterable[str], known: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each unknown name that resembles a known one.

    Other unknown names are assumed to come from another RabbitMQ version or a plugin, and are
    ignored.
    """
    known = set(known)
    for name in sorted(set(given) - known):
        if advice := did_you_mean(name, known):
            yield f"unknown field {name}{advice}"


def _parsed(text: str) -> Any:
    try:
        return json.loads(text)
    except json.JSONDecodeError:
        # Substitute spaces, so that line and column numbers in errors stay correct.
        without = _COMMENT.sub(lambda part: part[1] or re.sub(r"[^\n]", " ", part[0]), text)
        return json.loads(_TRAILING_COMMA.sub(lambda part: part[1] or " ", without))


def items(definitions: Mapping[str, Any], section: str) -> Iterator[JsonObject]:
    """Yield the items of a section, which may be absent. Raises `DefinitionsError`."""
    found = definitions.get(section) or []
    if not isinstance(found, list):
        raise DefinitionsError(f"{section}: expected a list, not {found!r:.60}")
    for number, fields in enumerate(found):
        where = f"{section}[{number}]"
        if not isinstance(fields, dict):
            raise DefinitionsError(f"{where}: expected an object, not {fields!r:.60}")
        name = fields.get("name")
        yield JsonObject(fields, where if name is None else f"{where} {name!r:.100}")
