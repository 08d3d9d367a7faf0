"""Type-checked access to JSON objects in request bodies and definitions files."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from ..common.json_size import MAX_DIGITS
from ..common.json_values import kind_of

REQUIRED: Any = object()


@dataclass(slots=True)
class JsonObject:
    """A JSON object with typed field accessors. A missing or null field has the default value.

    The accessors raise `ValueError`, naming the field, if it has the wrong type or is missing and
    has no default.
    """

    fields: Mapping[str, Any]
    location: str = ""
    """The object's location in a definitions file; empty for a request body."""
    names_read: set[str] = field(default_factory=set)

    def ensure_keys(self, *names: str) -> None:
        """Raise a `ValueError` that lists every missing key, in RabbitMQ's format."""
        missing = [name for name in names if name not in self.fields]
        if missing:
            raise _keys_missing(*missing)

    def text(self, name: str, default: str | None = REQUIRED) -> Any:
        """Return a string field."""
        found = self._value(name, default)
        if found is not default and not isinstance(found, str):
            raise wrong_type(name, "a string", found)
        return found

    def flag(self, name: str, default: bool = False) -> bool:
        """Return a boolean field. Also accepts "true" and "false", which `rabbitmqadmin` sends."""
        found = self._value(name, default)
        if isinstance(found, str):
            found = {"true": True, "false": False}.get(found.lower(), found)
        if not isinstance(found, bool):
            raise wrong_type(name, "true or false", found)
        return found

    def number(self, name: str, default: int | None = REQUIRED) -> Any:
        """Return an integer field. Also accepts a decimal string."""
        found = self._value(name, default)
        if isinstance(found, str) and is_number(found.strip().removeprefix("-")):
            found = int(found)
        if found is not default and (not isinstance(found, int) or isinstance(found, bool)):
            raise wrong_type(name, "an integer", found)
        return found

    def table(self, name: str) -> dict[str, Any]:
        """Return an object field.

        PHP and Erlang write an empty object as `[]`, so that is accepted. In a definitions file, so
        is any other empty value.
        """
        found = self._value(name, {})
        if found == [] or (self.location and not found):
            return {}
        if not isinstance(found, dict):
            raise wrong_type(name, "an object", found)
        return found

    def amqp_table(self, name: str) -> dict[str, Any]:
        """Return an object field for use as an AMQP table. Like RabbitMQ, reject any null in it."""
        found = self.table(name)
        if _has_null(found):
            raise ValueError(f"{name}: null values are not allowed")
        return found

    def inner(self, name: str) -> JsonObject:
        """Return a nested object as a `JsonObject`."""
        return JsonObject(self.table(name), self.location)

    def _value(self, name: str, default: object) -> Any:
        self.names_read.add(name)
        found = self.fields.get(name)
        if found is not None:
            return found
        if default is REQUIRED:
            raise ValueError(f"{name} is missing") if self.location else _keys_missing(name)
        return default


def is_number(text: str) -> bool:
    """Return whether a text is an unsigned integer that is short enough to convert."""
    return len(text) <= MAX_DIGITS and text.isdecimal()


def _has_null(value: object) -> bool:
    if isinstance(value, dict):
        value = list(value.values())
    return any(map(_has_null, value)) if isinstance(value, list) else value is None


def wrong_type(name: str, expected: str, found: object) -> ValueError:
    """Return the error for a field that has the wrong type. It omits a possible password."""
    may_be_secret = "password" in name or isinstance(found, dict | list) or "@" in str(found)
    shown = kind_of(found) if may_be_secret else f"{found!r:.100}"
    return ValueError(f"{name}: expected {expected}, not {shown}")


def _keys_missing(*names: str) -> ValueError:
    terms = ",".join(f"{{key_missing,{name}}}" for name in names)
    return ValueError(f"[{terms}]")
