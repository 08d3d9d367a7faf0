"""Reading a file of definitions as people write it, and the things in its lists."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from ...common.advice import meant
from ...common.userfiles import decoded
from ..from_json import JsonObject

_COMMENT = re.compile(r'("(?:[^"\\]|\\.)*")|//[^\n]*|/\*.*?\*/|#[^\n]*', re.DOTALL)
"""A text, or a comment."""
_LAST_COMMA = re.compile(r'("(?:[^"\\]|\\.)*")|,(?=\s*[}\]])', re.DOTALL)
"""A text, or a comma behind which nothing follows."""


class DefinitionsError(ValueError):
    """Definitions that cannot be used. The text names the place, and says why."""


def read_definitions(data: str | bytes) -> dict[str, Any]:
    """The content of a file: JSON in UTF-8 or UTF-16, which may have comments and a comma too many.

    Raises DefinitionsError that names the line.
    """
    try:
        text = data.removeprefix("\ufeff") if isinstance(data, str) else decoded(data)
        found = _parsed(text)
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, column {error.colno}"
        raise DefinitionsError(f"this is no JSON: {where}: {error.msg}") from None
    except (ValueError, RecursionError) as error:
        raise DefinitionsError(f"this is no JSON: {error}") from None
    return checked(found)


def checked(found: Any) -> dict[str, Any]:
    """Definitions, if they may be some. Raises DefinitionsError."""
    if not isinstance(found, Mapping):
        raise DefinitionsError(f"definitions are an object, not {found!r:.60}")
    return dict(found)


def misspelled(given: Iterable[str], known: Iterable[str]) -> Iterator[str]:
    """A text for each unknown name that is close to a known one.

    Any other unknown name is of a version or plugin of RabbitMQ that has more to say.
    """
    known = set(known)
    for name in sorted(set(given) - known):
        if advice := meant(name, known):
            yield f"{name} is unknown{advice}"


def _parsed(text: str) -> Any:
    try:
        return json.loads(text)
    except json.JSONDecodeError:
        # Lines and columns stay what they are.
        without = _COMMENT.sub(lambda part: part[1] or re.sub(r"[^\n]", " ", part[0]), text)
        return json.loads(_LAST_COMMA.sub(lambda part: part[1] or " ", without))


def items(definitions: Mapping[str, Any], section: str) -> Iterator[JsonObject]:
    """The things of a list, which need not be there. Raises DefinitionsError."""
    found = definitions.get(section) or []
    if not isinstance(found, list):
        raise DefinitionsError(f"{section}: a list is wanted, not {found!r:.60}")
    for number, fields in enumerate(found):
        where = f"{section}[{number}]"
        if not isinstance(fields, dict):
            raise DefinitionsError(f"{where}: an object is wanted, not {fields!r:.60}")
        name = fields.get("name")
        yield JsonObject(fields, where if name is None else f"{where} {name!r:.100}")
