"""A definitions file as people have it, the things in it, and what an import changes."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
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
    """What a file written by hand says in vain, with the name that was meant.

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


SECTIONS = {
    "vhosts": "vhost {name!r}",
    "users": "user {name!r}",
    "permissions": "permissions of {user!r} in vhost {vhost!r}",
    "topic_permissions": "topic permissions of {user!r} for {exchange!r} in vhost {vhost!r}",
    "global_parameters": "global parameter {name!r}",
    "parameters": "{component} {name!r} in vhost {vhost!r}",
    "policies": "policy {name!r} in vhost {vhost!r}",
    "exchanges": "exchange {name!r} in vhost {vhost!r}",
    "queues": "queue {name!r} in vhost {vhost!r}",
    "bindings": "binding of {destination_type} {destination!r} to {source!r} by {routing_key!r}"
    "{with_arguments} in vhost {vhost!r}",
}
"""The lists of a file, and what a thing in each is called, which also tells them apart."""


@dataclass
class Changes:
    """What an import changes, each thing in words that name it. False if that is nothing."""

    created: list[str] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    """Only `guest`, who is there as long as there is no user."""
    left_out: list[str] = field(default_factory=list)
    """What the file has and the broker does not take over, with the reason."""

    def __bool__(self) -> bool:
        return bool(self.created or self.changed or self.removed)

    def __str__(self) -> str:
        parts = {"created": self.created, "changed": self.changed, "removed": self.removed}
        said = [f"{len(things)} {what}" for what, things in parts.items() if things]
        return ", ".join(said) or "nothing changed"

    def lines(self) -> Iterator[str]:
        """All of it, for people: a line for each thing."""
        for what in ("created", "changed", "removed", "left_out"):
            for thing in getattr(self, what):
                yield f"{what.replace('_', ' ')}: {thing}"


def difference(before: Mapping[str, Any], after: Mapping[str, Any]) -> Changes:
    """What has to happen for one export to become another."""
    changes = Changes()
    for section, words in SECTIONS.items():
        old = {_named(words, item): item for item in before[section]}
        new = {_named(words, item): item for item in after[section]}
        changes.created += [name for name in new if name not in old]
        changes.changed += [name for name in new if name in old and new[name] != old[name]]
        changes.removed += [name for name in old if name not in new]
    return changes


def _named(words: str, item: Mapping[str, Any]) -> str:
    arguments = item.get("arguments")
    return words.format(**item, with_arguments=f" and {arguments}" if arguments else "")
