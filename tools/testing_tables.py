"""Generates docs/reference/test-kit.md from the tables in the test kit's source."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator
from dataclasses import fields

from minibroker.recording.events import KINDS, Event, Published
from minibroker.testing.control import routes
from minibroker.testing.control.query_routes import BODY_FIELDS, PROPERTY_NAMES
from minibroker.testing.lint import RULES
from table_text import cell

__all__ = ["testing_tables"]

PAGE = """
## Lint rules

[`broker.lint()`](../testing/test-kit.md#lint) checks these rules
by default:
{rules}
These rules apply only if listed in `also`:
{optional}
## HTTP routes

In the [control API](../testing/other-languages.md#the-control-api), `vhost`
defaults to `/`. A body field is `body` (a string), `body_base64` or `body_json`. Assertions compare
`body_json` with the decoded body, and the other two with its bytes. A fault must fire unless it is
`optional`.
{routes}
## Trace events

Each line of [a trace](trace-format.md) has the keys {shared}, plus the
keys of its event type:
{events}"""
UNWRITTEN = {"properties", "body"}
"""The fields that a trace stores only for `published` events."""


def testing_tables(table: Callable[[str, Iterable[Iterable[str]]], str]) -> str:
    """Return the page without its title. `table` formats a table from its header and rows."""
    return PAGE.format(
        rules=table("Rule|Problem|Fix", _rules(optional=False)),
        optional=table("Rule|Problem|Fix", _rules(optional=True)),
        routes=table("Request|Description|Fields", _routes()),
        shared=", ".join(f"`{each.name}`" for each in fields(Event)),
        events=table("Event|Description|Keys", _events()),
    )


def _rules(*, optional: bool) -> Iterator[tuple[str, ...]]:
    for rule in RULES.values():
        if rule.optional == optional:
            yield f"`{rule.code}`", cell(rule.description), cell(rule.remedy)


def _routes() -> Iterator[tuple[str, ...]]:
    for route in routes().routes:
        has_any = set(PROPERTY_NAMES) <= set(route.fields)
        hidden = {*BODY_FIELDS, *(PROPERTY_NAMES if has_any else ())}
        named = [f"`{each}`" for each in route.fields if each not in hidden]
        named += ["a body field"] * (set(BODY_FIELDS) <= set(route.fields)) + [
            "any property"
        ] * has_any
        yield f"`{route.method} {route.path}`", cell(route.description), ", ".join(named)


def _events() -> Iterator[tuple[str, ...]]:
    shared = {each.name for each in fields(Event)}
    for name, kind in KINDS.items():
        hidden = shared if kind is Published else shared | UNWRITTEN
        keys = ", ".join(f"`{each.name}`" for each in fields(kind) if each.name not in hidden)
        yield f"`{name}`", cell(inspect.getdoc(kind) or ""), keys
