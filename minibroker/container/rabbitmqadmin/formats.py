"""The output formats of version 1, and the tables of version 2."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .settings import UsageError, number

FORMATS = ("table", "tsv", "long", "kvp", "bash", "raw_json", "pretty_json")
TABLE_STYLES = ("modern", "borderless")
FIRST_COLUMNS = (
    "vhost",
    "name",
    "type",
    "source",
    "destination",
    "destination_type",
    "routing_key",
)
DOCUMENT_COLUMNS = ("definition", "value")
"""The columns whose objects are shown as JSON. Other objects have a column for each key."""


def compact_json(value: object, sort_keys: bool = False) -> str:
    """Return JSON without spaces."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=sort_keys)


def check_format(settings: Mapping[str, str]) -> None:
    """Raise `UsageError` for an invalid output option, before a command removes any message."""
    number(settings, "depth", 1)
    for name, known in (("format", FORMATS), ("table_style", TABLE_STYLES)):
        if settings.get(name, known[0]) not in known:
            raise UsageError(f"--{name.replace('_', '-')} must be one of {', '.join(known)}")


def version1_lines(
    items: Sequence[Mapping[str, Any]], columns: Sequence[str], settings: Mapping[str, str]
) -> list[str]:
    """Format a list as `--format` requires. Without `columns`, `--depth` selects them."""
    style, is_quiet = settings.get("format", "table"), "quiet" in settings
    if style == "raw_json":
        return [compact_json(items)]
    if style == "pretty_json":
        return [json.dumps(items, ensure_ascii=False, indent=2, sort_keys=True)]
    if not items:
        return [] if is_quiet else ["No items"]
    depth = math.inf if columns else number(settings, "depth", 1)
    flat = [dict(_flatten(item, depth)) for item in items]
    if not columns:
        found = {name for item in flat for name in item}
        columns = [*filter(found.__contains__, FIRST_COLUMNS), *sorted(found - set(FIRST_COLUMNS))]
    rows = [[item.get(name, "") for name in columns] for item in flat]
    if style == "tsv":
        return ["\t".join(row) for row in (rows if is_quiet else [list(columns), *rows])]
    if style == "kvp":
        return [" ".join(map('{}="{}"'.format, columns, row)) for row in rows]
    if style == "bash":
        return [" ".join(item.get("name", "") for item in flat)] if "name" in columns else []
    return _records(columns, rows) if style == "long" else _ascii_table(columns, rows)


def _flatten(item: Mapping[str, Any], depth: float, prefix: str = "") -> Iterator[tuple[str, str]]:
    for key, value in item.items():
        name = prefix + key
        if isinstance(value, dict) and name not in DOCUMENT_COLUMNS:
            yield from _flatten(value, depth - 1, f"{name}.") if depth > 1 else ()
        elif isinstance(value, list) and all(isinstance(each, str) for each in value):
            yield name, " ".join(value)
        elif isinstance(value, (dict, list)):
            yield name, json.dumps(value)
        else:
            yield name, "" if value is None else str(value)


def _widths(rows: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(len, column)) for column in zip(*rows)]


def _records(columns: Sequence[str], rows: list[list[str]]) -> list[str]:
    rule, width = f"\n{'-' * 80}\n", max(map(len, columns))
    lines = [rule]
    for row in rows:
        lines += [*(f"{name:>{width}}: {cell}" for name, cell in zip(columns, row)), rule]
    return lines


def _ascii_table(columns: Sequence[str], rows: list[list[str]]) -> list[str]:
    widths = _widths([columns, *rows])
    rule = f"+-{'-+-'.join('-' * width for width in widths)}-+"
    titles = [f"{name:^{width}}" for name, width in zip(columns, widths)]
    header, *body = (f"| {' | '.join(map(str.ljust, row, widths))} |" for row in [titles, *rows])
    return [rule, header, rule, *body, rule]


def version2_lines(
    items: Sequence[Mapping[str, Any]], columns: Sequence[str], settings: Mapping[str, str]
) -> list[str]:
    """Format a list as a table, which has no borders or header with `--non-interactive`."""
    rows = [[_cell(item.get(name)) for name in columns] for item in items]
    if "non_interactive" in settings or settings.get("table_style") == "borderless":
        widths = _widths(rows)
        return [" ".join(map(str.ljust, row, widths)) + " " for row in rows]
    rows.insert(0, list(columns))
    widths = _widths(rows)
    bars = ["─" * (width + 2) for width in widths]
    lines = (f"│ {' │ '.join(map(str.ljust, row, widths))} │" for row in rows)
    return [f"┌{'┬'.join(bars)}┐", f"\n├{'┼'.join(bars)}┤\n".join(lines), f"└{'┴'.join(bars)}┘"]


def _cell(value: object) -> str:
    if isinstance(value, dict):
        return ",".join(f"{key}: {compact_json(each)}" for key, each in value.items())
    if isinstance(value, list):
        return ",".join(map(_cell, value))
    if isinstance(value, str):
        return value
    return "" if value is None else compact_json(value)
