"""Request routing and request-field validation for the control API."""

from __future__ import annotations

import base64
import difflib
import json
import re
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote

from .endpoint import HttpError
from .target import Target

BODY_FIELDS = ("body", "body_base64", "body_json")
"""The request fields that can hold a message body."""


@dataclass(slots=True)
class Request:
    """A parsed request: the `{name}` part of the path, if any, and the query or body fields.

    The accessors raise `HttpError` 400, naming the field, if it is missing or has the wrong type.
    """

    name: str
    fields: dict[str, object]

    @property
    def vhost(self) -> str:
        """The virtual host that the request refers to; `/` by default."""
        return self.string("vhost", "/")

    def has(self, name: str) -> bool:
        """Return whether a field is present and not null."""
        return self.fields.get(name) is not None

    def string(self, name: str, default: str | None = None) -> str:
        """Return a string field. Without a default, the field is required."""
        value = self._value(name, default)
        if not isinstance(value, str):
            raise _invalid_field(name, value, "a string")
        return value

    def number(self, name: str, default: float | None = None) -> float:
        """Return a non-negative number. A numeric string, as in a query, is accepted too."""
        value = self._value(name, default)
        if isinstance(value, str):
            with suppress(ValueError):
                value = float(value)
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise _invalid_field(name, value, "a number")
        if not 0 <= value <= sys.float_info.max:
            raise _invalid_field(name, value, "a non-negative number")
        return value

    def integer(self, name: str, default: int | None = None) -> int:
        """Return a non-negative integer field."""
        value = self.number(name, default)
        if value != int(value):
            raise _invalid_field(name, value, "an integer")
        return int(value)

    def boolean(self, name: str, default: bool = False) -> bool:
        """Return a boolean field. The strings `true` and `false`, as in a query, are accepted."""
        value = self._value(name, default)
        if isinstance(value, str):
            value = {"true": True, "false": False}.get(value.lower(), value)
        if not isinstance(value, bool):
            raise _invalid_field(name, value, "true or false")
        return value

    def table(self, name: str) -> dict[str, Any]:
        """Return a JSON object field, or an empty dict if it is missing."""
        value = self._value(name, {})
        if isinstance(value, str):
            raise _invalid_field(name, value, "an object in the request body")
        if not isinstance(value, dict):
            raise _invalid_field(name, value, "an object")
        return value

    def strings(self, *names: str) -> dict[str, Any]:
        """Return the given string fields that are present, as keyword arguments."""
        return {name: self.string(name) for name in names if self.has(name)}

    def integers(self, *names: str) -> dict[str, Any]:
        """Return the given integer fields that are present, as keyword arguments."""
        return {name: self.integer(name) for name in names if self.has(name)}

    def message_body(self) -> bytes | None:
        """Return the message body, or `None` if the request has no body field.

        `body` is a string, `body_base64` holds bytes, and `body_json` is any JSON value.
        """
        present = [name for name in BODY_FIELDS if name in self.fields]
        if len(present) > 1:
            raise HttpError(400, f"only one body field is allowed, got {' and '.join(present)}")
        if not present:
            return None
        if present == ["body_json"]:
            return json.dumps(self.fields["body_json"]).encode()
        if present == ["body"]:
            return self.string("body").encode()
        try:
            return base64.b64decode(self.string("body_base64"), validate=True)
        except ValueError as error:
            raise HttpError(400, f"field 'body_base64' is not valid base64: {error}") from None

    def _value(self, name: str, default: object) -> object:
        value = self.fields.get(name)
        if value is not None:
            return value
        if default is None:
            raise HttpError(400, f"field {name!r} is required")
        return default


def _invalid_field(name: str, value: object, expected: str) -> HttpError:
    return HttpError(400, f"field {name!r} must be {expected}, got {value!r}")


@dataclass(slots=True)
class Route:
    """One operation of the control API."""

    method: str
    path: str
    """The URL path. One segment may be a placeholder: `/queues/{name}`."""
    handler: Callable[[Target, Request], object]
    """Handles the request and returns a JSON-serializable response. May raise `HttpError`."""
    description: str
    """A short description, shown by `GET /` and in the reference."""
    fields: tuple[str, ...] = ()
    """The fields allowed in the query of a GET or DELETE, or in the body of a POST."""


@dataclass(slots=True)
class Router:
    """A collection of routes. It is never modified, so it is thread-safe."""

    routes: Sequence[Route]

    def dispatch(self, target: Target, method: str, path: str, fields: dict[str, object]) -> object:
        """Call the handler of the route that matches a request, and return its result.

        Raises:
            HttpError: 404 for an unknown path, 405 for a wrong method, 400 for an unknown field, or
                the handler's own error.
        """
        route, path_name = self._find(method, path)
        for name in fields:
            if name not in route.fields:
                allowed = ", ".join(route.fields) or "none"
                raise HttpError(
                    400,
                    f"unknown field {name!r} for {method} {route.path}; valid fields: {allowed}",
                )
        return route.handler(target, Request(path_name, fields))

    def _find(self, method: str, path: str) -> tuple[Route, str]:
        allowed: list[str] = []
        for route in self.routes:
            pattern = route.path.strip("/").replace("{name}", "([^/]*)")
            if match := re.fullmatch(pattern, path.strip("/")):
                if route.method == method:
                    return route, unquote("".join(match.groups()))
                allowed.append(route.method)
        if allowed:
            raise HttpError(405, f"{path} does not support {method}; use {' or '.join(allowed)}")
        near = difflib.get_close_matches(path, [route.path for route in self.routes], 1)
        hint = f" (did you mean {near[0]}?)" if near else ""
        raise HttpError(404, f"unknown path {path}{hint}; GET / lists all routes")
