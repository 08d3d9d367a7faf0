"""Which method and path lead to which function."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from urllib.parse import unquote

from .request import HttpError, Request
from .target import Target


@dataclass(slots=True)
class Route:
    """One thing that can be asked for."""

    method: str
    path: str
    """With names in braces: `/queues/{name}`."""
    answer: Callable[[Target, Request], object]
    """What does it; the result is the answer, in values that JSON has. Raises HttpError."""
    said: str
    """What it does, in a line."""
    fields: tuple[str, ...] = ()
    """What may be in the query of a GET or DELETE, or in the body of a POST."""

    def match(self, parts: Sequence[str]) -> dict[str, str] | None:
        """The names that a path has where there are braces; None if it is another one."""
        own = self.path.strip("/").split("/")
        if len(own) != len(parts):
            return None
        names: dict[str, str] = {}
        for wanted, part in zip(own, parts, strict=True):
            if wanted.startswith("{"):
                names[wanted.strip("{}")] = unquote(part)
            elif wanted != part:
                return None
        return names


@dataclass(slots=True)
class Table:
    """Routes. Thread-safe: it does not change."""

    routes: Sequence[Route]

    def answer(self, target: Target, method: str, path: str, fields: dict[str, object]) -> object:
        """Do what a route says. Raises HttpError: 404 for no route, 405 for the wrong method, 400
        for fields that it does not have; and what the route raises.
        """
        route, names = self._find(method, path)
        for name in fields:
            if name not in route.fields:
                has = ", ".join(route.fields) or "none"
                raise HttpError(400, f"{method} {route.path} has no field {name!r}; it has {has}")
        return route.answer(target, Request(names, fields))

    def _find(self, method: str, path: str) -> tuple[Route, dict[str, str]]:
        parts = path.strip("/").split("/")
        allowed: list[str] = []
        for route in self.routes:
            names = route.match(parts)
            if names is not None and route.method == method:
                return route, names
            if names is not None:
                allowed.append(route.method)
        if allowed:
            raise HttpError(405, f"{path} takes {' and '.join(allowed)}, not {method}")
        near = difflib.get_close_matches(path, [route.path for route in self.routes], 1)
        hint = f", did you mean {near[0]}?" if near else ""
        raise HttpError(404, f"there is no {path} here{hint}; GET / lists what there is")
