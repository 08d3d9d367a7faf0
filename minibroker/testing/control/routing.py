"""Which method and path lead to which function, and the request that it gets."""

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

BODIES = ("body", "body_base64", "body_json")
"""The fields in which the body of a message can be given."""


@dataclass(slots=True)
class Request:
    """The name in a path, if it has one, and the fields of a query or a body.

    A field that is missing or of the wrong type raises HttpError 400, which names it.
    """

    name: str
    fields: dict[str, object]

    @property
    def vhost(self) -> str:
        """The virtual host that is meant."""
        return self.text("vhost", "/")

    def has(self, name: str) -> bool:
        """Whether a field is there, and not null."""
        return self.fields.get(name) is not None

    def text(self, name: str, default: str | None = None) -> str:
        """A text; without a default it has to be there."""
        value = self._value(name, default)
        if not isinstance(value, str):
            raise _wrong(name, value, "a text")
        return value

    def number(self, name: str, default: float | None = None) -> float:
        """A number above or equal to 0, also as a text in a query."""
        value = self._value(name, default)
        if isinstance(value, str):
            with suppress(ValueError):
                value = float(value)
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise _wrong(name, value, "a number")
        if not 0 <= value <= sys.float_info.max:
            raise _wrong(name, value, "a number from 0 on")
        return value

    def count(self, name: str, default: int | None = None) -> int:
        """A whole number above or equal to 0."""
        value = self.number(name, default)
        if value != int(value):
            raise _wrong(name, value, "a whole number")
        return int(value)

    def flag(self, name: str, default: bool = False) -> bool:
        """Yes or no: `true` or `false`, also as a text in a query."""
        value = self._value(name, default)
        if isinstance(value, str):
            value = {"true": True, "false": False}.get(value.lower(), value)
        if not isinstance(value, bool):
            raise _wrong(name, value, "true or false")
        return value

    def table(self, name: str) -> dict[str, Any]:
        """An object; an empty one if it is not there."""
        value = self._value(name, {})
        if isinstance(value, str):
            raise _wrong(name, value, "an object, in the body")
        if not isinstance(value, dict):
            raise _wrong(name, value, "an object")
        return value

    def texts(self, *names: str) -> dict[str, Any]:
        """Those of these texts that are there, as keyword arguments."""
        return {name: self.text(name) for name in names if self.has(name)}

    def counts(self, *names: str) -> dict[str, Any]:
        """Those of these whole numbers that are there, as keyword arguments."""
        return {name: self.count(name) for name in names if self.has(name)}

    def content(self) -> bytes | None:
        """The body of a message: `body` is a text, `body_base64` bytes, `body_json` anything.

        None if there is none of them.
        """
        said = [name for name in BODIES if name in self.fields]
        if len(said) > 1:
            raise HttpError(400, f"{' and '.join(said)} are both there: one of them is wanted")
        if not said:
            return None
        if said == ["body_json"]:
            return json.dumps(self.fields["body_json"]).encode()
        if said == ["body"]:
            return self.text("body").encode()
        try:
            return base64.b64decode(self.text("body_base64"), validate=True)
        except ValueError as error:
            raise HttpError(400, f"'body_base64' is no base64: {error}") from None

    def _value(self, name: str, default: object) -> object:
        value = self.fields.get(name)
        if value is not None:
            return value
        if default is None:
            raise HttpError(400, f"{name!r} is wanted")
        return default


def _wrong(name: str, value: object, wanted: str) -> HttpError:
    return HttpError(400, f"{name!r} is {value!r}: {wanted} is wanted")


@dataclass(slots=True)
class Route:
    """One thing that can be asked for."""

    method: str
    path: str
    """One part may be any name: `/queues/{name}`."""
    answer: Callable[[Target, Request], object]
    """What does it; the result is the answer, in values that JSON has. Raises HttpError."""
    said: str
    """What it does, in a line."""
    fields: tuple[str, ...] = ()
    """What may be in the query of a GET or DELETE, or in the body of a POST."""


@dataclass(slots=True)
class Table:
    """Routes. Thread-safe: it does not change."""

    routes: Sequence[Route]

    def answer(self, target: Target, method: str, path: str, fields: dict[str, object]) -> object:
        """Do what a route says. Raises HttpError: 404 for no route, 405 for the wrong method, 400
        for fields that it does not have; and what the route raises.
        """
        route, named = self._find(method, path)
        for name in fields:
            if name not in route.fields:
                has = ", ".join(route.fields) or "none"
                raise HttpError(400, f"{method} {route.path} has no field {name!r}; it has {has}")
        return route.answer(target, Request(named, fields))

    def _find(self, method: str, path: str) -> tuple[Route, str]:
        allowed: list[str] = []
        for route in self.routes:
            pattern = route.path.strip("/").replace("{name}", "([^/]*)")
            if match := re.fullmatch(pattern, path.strip("/")):
                if route.method == method:
                    return route, unquote("".join(match.groups()))
                allowed.append(route.method)
        if allowed:
            raise HttpError(405, f"{path} takes {' and '.join(allowed)}, not {method}")
        near = difflib.get_close_matches(path, [route.path for route in self.routes], 1)
        hint = f", did you mean {near[0]}?" if near else ""
        raise HttpError(404, f"there is no {path} here{hint}; GET / lists what there is")
