"""Reading the JSON objects that people and tools send: bodies of requests, and definitions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

REQUIRED: Any = object()


@dataclass(slots=True)
class JsonObject:
    """An object whose fields are read by type; a field that is missing or null has the default.

    Reading raises ValueError that names a field of another type, or a missing one without default.
    """

    fields: Mapping[str, Any]
    place: str = ""
    """Where it stands in a file of definitions; empty for the body of a request."""
    names_read: set[str] = field(default_factory=set)

    def ensure_keys(self, *names: str) -> None:
        """Raise ValueError that names all of these keys that are missing, as RabbitMQ does."""
        missing = [name for name in names if name not in self.fields]
        if missing:
            raise _keys_missing(*missing)

    def text(self, name: str, default: str | None = REQUIRED) -> Any:
        """A text."""
        found = self._value(name, default)
        if found is not default and not isinstance(found, str):
            raise wrong_type(name, "a text", found)
        return found

    def flag(self, name: str, default: bool = False) -> bool:
        """True or false, which may be a text (`rabbitmqadmin` sends those)."""
        found = self._value(name, default)
        if isinstance(found, str):
            found = {"true": True, "false": False}.get(found.lower(), found)
        if not isinstance(found, bool):
            raise wrong_type(name, "true or false", found)
        return found

    def number(self, name: str, default: int | None = REQUIRED) -> Any:
        """A whole number, which may be a text."""
        found = self._value(name, default)
        if isinstance(found, str) and found.strip().removeprefix("-").isdecimal():
            found = int(found)
        if found is not default and (not isinstance(found, int) or isinstance(found, bool)):
            raise wrong_type(name, "a whole number", found)
        return found

    def table(self, name: str) -> dict[str, Any]:
        """An object. PHP and Erlang write the empty one as `[]`; a file may have anything empty."""
        found = self._value(name, {})
        if found == [] or (self.place and not found):
            return {}
        if not isinstance(found, dict):
            raise wrong_type(name, "an object", found)
        return found

    def amqp_table(self, name: str) -> dict[str, Any]:
        """An object that becomes a table of AMQP. RabbitMQ takes no null anywhere in it."""
        found = self.table(name)
        if _has_null(found):
            raise ValueError(f"{name}: null is no value")
        return found

    def inner(self, name: str) -> JsonObject:
        """An object within, to be read like this one."""
        return JsonObject(self.table(name), self.place)

    def _value(self, name: str, default: object) -> Any:
        self.names_read.add(name)
        found = self.fields.get(name)
        if found is not None:
            return found
        if default is REQUIRED:
            raise ValueError(f"{name} is missing") if self.place else _keys_missing(name)
        return default


def _has_null(value: object) -> bool:
    if isinstance(value, dict):
        value = list(value.values())
    return any(map(_has_null, value)) if isinstance(value, list) else value is None


def wrong_type(name: str, wanted: str, found: object) -> ValueError:
    """The error for a field of another type."""
    return ValueError(f"{name}: {wanted} is wanted, not {found!r:.100}")


def _keys_missing(*names: str) -> ValueError:
    terms = ",".join(f"{{key_missing,{name}}}" for name in names)
    return ValueError(f"[{terms}]")
