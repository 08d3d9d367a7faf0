"""Tables for people. What comes from a broker can do nothing to the terminal that shows it."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Sequence
from itertools import accumulate, takewhile
from typing import Any
from unicodedata import combining, east_asian_width

GAP = "  "
NARROW = 10
"""Characters that a column keeps, however little room there is."""


def escaped(text: str) -> str:
    """The text in one line, with escapes for all that is no visible character.

    Besides controls those are marks that reverse the direction of what follows, say.
    """
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() else each.encode("unicode_escape").decode() for each in text
    )


def as_text(value: Any) -> str:
    """A value of JSON as it stands in a table."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return escaped(", ".join(value))
    if isinstance(value, dict | list):
        return escaped(json.dumps(value, ensure_ascii=False)) if value else ""
    return escaped(str(value))


def table(
    titles: Sequence[str], rows: Iterable[Sequence[Any]], width: int | None = None
) -> list[str]:
    """Lines with the titles and one for each row, as wide as told at the most.

    Numbers stand on the right. Where there is too little room the widest columns are cut.
    """
    found = [list(row) for row in rows]
    texts = [[as_text(value) for value in row] for row in found]
    numbers = [
        bool(found) and all(type(row[at]) in {int, type(None)} for row in found)
        for at in range(len(titles))
    ]
    widths = [max(map(_width, column)) for column in zip(titles, *texts, strict=True)]
    if width is not None:
        _fit(widths, width - len(GAP) * (len(widths) - 1))
    lines: list[str] = []
    for row in [list(titles), *texts]:
        cells = [
            _cell(text, room, right) for text, room, right in zip(row, widths, numbers, strict=True)
        ]
        lines.append(GAP.join(cells).rstrip())
    return lines


def _fit(widths: list[int], room: int) -> None:
    """Take what is too much from the widest columns."""
    while sum(widths) > room and max(widths) > NARROW:
        widest = max(widths)
        at = widths.index(widest)
        next_one = max((each for each in widths if each < widest), default=NARROW)
        widths[at] = max(widest - (sum(widths) - room), next_one - 1, NARROW)


def _cell(text: str, room: int, right: bool) -> str:
    if _width(text) > room:
        fitting = list(takewhile(lambda end: end < room, accumulate(map(_width, text))))
        text = text[: len(fitting)] + "…"
    filling = " " * (room - _width(text))
    return filling + text if right else text + filling


def _width(text: str) -> int:
    """Columns that it takes on a terminal."""
    if text.isascii():
        return len(text)
    return sum(
        0 if combining(each) else 2 if east_asian_width(each) in "WF" else 1 for each in text
    )


def terminal_width() -> int | None:
    """Columns of the terminal; None where the output goes elsewhere: nothing is cut there."""
    if not sys.stdout.isatty():
        return None
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or None
    except OSError:
        return None


def say_json(found: object) -> None:
    """Print a value for scripts; all but ASCII is escaped."""
    print(json.dumps(found, indent=2))
