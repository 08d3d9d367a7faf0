"""Builds the site's tables for docs/reference/amqp-coverage.md from the tables in the source.

amqp_lines.toml maps each method, property and capability to its rules in
docs/reference/semantics.md. The check fails if the broker implements a name that has no rule.
"""

from __future__ import annotations

import tomllib
from typing import TYPE_CHECKING

from minibroker import errors
from minibroker.model.profile import PROFILES, Profile
from minibroker.server.amqp.handshake import CAPABILITIES
from minibroker.wire.amqp.spec import BY_ID, JOBS_CLASS, method_name
from minibroker.wire.properties import FIELDS
from table_text import attribute_texts, cell, table
from tree import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

__all__ = ["LINES", "error_table", "problems", "profile_table", "rule_tables"]

LINES = "tools/amqp_lines.toml"


def problems(root: Path) -> list[str]:
    """Return a problem for each implemented name without a rule."""
    data = _read(root)
    methods = {name for title, names in data.items() if "Methods" in title for name in names}
    known = {
        "Methods": (_methods().keys(), methods | {f"{name}-ok" for name in methods}),
        "Properties": (FIELDS, data["Properties"].keys()),
        "Capabilities": (CAPABILITIES, data["Capabilities"].keys()),
    }
    return [
        f"{LINES}: no rule for {name} in {title}"
        for title, (names, ruled) in known.items()
        for name in names
        if name not in ruled and name != "basic.get-empty"
    ]


def _read(root: Path) -> dict[str, dict[str, list[int]]]:
    return tomllib.loads((root / LINES).read_text(encoding="utf-8"))


def rule_tables() -> str:
    """Return a section for each table of amqp_lines.toml."""
    methods = _methods()
    sections = []
    for title, names in _read(ROOT).items():
        if "Methods" in title:
            head = ("Method", "Fields", "Reply", "Rules")
            rows = [
                (f"`{name}`", _quoted(methods[name]), _answer(name, methods), _numbers(rules))
                for name, rules in names.items()
            ]
        else:
            head = ("Name", "Rules")
            rows = [(f"`{name}`", _numbers(rules)) for name, rules in names.items()]
        sections.append(f"## {title}\n\n{table(head, rows)}")
    return "\n".join(sections)


def _quoted(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _numbers(rules: list[int]) -> str:
    return ", ".join(map(str, rules))


def _methods() -> dict[str, list[str]]:
    """Return each method's field names, spelled as in the specification (`global_` is `global`)."""
    return {
        method_name(*ids): [field.rstrip("_") for field in record._fields]
        for ids, record in BY_ID.items()
        if ids[0] != JOBS_CLASS
    }


def _answer(name: str, methods: Mapping[str, list[str]]) -> str:
    """Return the fields of a method's reply, "yes" if it has no fields, or "" without a reply."""
    if f"{name}-ok" not in methods:
        return ""
    return _quoted(methods[f"{name}-ok"]) or "yes"


def profile_table() -> str:
    """Return the table of the `Profile` fields whose values differ between profiles."""
    head = ("Behaviour", *(name.removeprefix("rabbitmq-") for name in PROFILES))
    rows = []
    for name, meaning in attribute_texts(Profile).items():
        values = [getattr(each, name) for each in PROFILES.values()]
        if name != "name" and any(value != values[0] for value in values):
            rows.append((_plain(meaning), *map(_shown, values)))
    return table(head, rows)


def _plain(text: str) -> str:
    """Format a docstring as a table cell, without its final period."""
    return cell(text).rstrip(".")


def _shown(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, type) and issubclass(value, errors.AMQPError):
        return str(value.reply_code)
    if isinstance(value, frozenset):
        return _quoted(sorted(value)) or "none"
    return "none" if value is None else f"{value:,}" if isinstance(value, int) else str(value)


def error_table() -> str:
    """Return the table of the broker's exceptions, ordered by reply code."""
    rows = []
    for name in errors.__all__:
        error = getattr(errors, name)
        code = getattr(error, "reply_code", 0)
        ends = "channel" if issubclass(error, errors.ChannelException) else "connection"
        meaning = (error.__doc__ or "").split("\n\n")[0].removeprefix(f"{code}: ")
        meaning = meaning[:1].upper() + meaning[1:]
        rows.append((f"`{name}`", str(code or ""), ends if code else "", _plain(meaning)))
    return table(("Error", "Code", "Closes", "Meaning"), sorted(rows, key=lambda row: row[1]))
