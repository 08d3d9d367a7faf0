"""The wording that reports and failed assertions share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from typing import TypeVar

T = TypeVar("T")
MOST = 20
"""How many things a numbered list shows."""
LATEST = 10
"""How many of the latest publishes, errors or faults a report shows."""


def shown_time(time: int) -> str:
    """Date and time to the millisecond, in UTC."""
    moment = datetime.fromtimestamp(time // 1000, UTC)
    return f"{moment:%Y-%m-%d %H:%M:%S}.{time % 1000:03d}"


def requeued_text(times: int) -> str:
    """How often a message came back, for the end of its line; nothing for never."""
    return f" (requeued {counted(times, 'time')})" if times else ""


def samples(bodies: Sequence[object]) -> str:
    """The first three of them, for the end of a line."""
    few = ", ".join(shown(each, 60) for each in bodies[:3])
    return f": {few}" + (", ..." if len(bodies) > 3 else "")


def shown(value: object, most: int = 200) -> str:
    """A value for a line of text, cut where it is long."""
    text = repr(value)
    return text if len(text) <= most else f"{text[:most]}... ({len(text)} characters)"


def counted(things: Sequence[object] | int, one: str, many: str = "") -> str:
    """How many there are, in words: "1 message", "3 messages"."""
    number = things if isinstance(things, int) else len(things)
    return f"{number} {one if number == 1 else many or f'{one}s'}"


def listed(things: Sequence[object], indent: str = "  ") -> list[str]:
    """Things in numbered lines, at most 20."""
    lines = [f"{indent}{number}. {thing}" for number, thing in enumerate(things[:MOST], 1)]
    if len(things) > MOST:
        lines.append(f"{indent}... and {len(things) - MOST} more")
    return lines


def section(title: str, things: Iterable[object]) -> list[str]:
    """A title with things indented below it; no lines at all if there are no things."""
    lines = [f"  {thing}" for thing in things]
    return [f"{title}:", *lines] if lines else []


def latest_published(published: Sequence[T], line: Callable[[T], str] = str) -> list[str]:
    """The section of a report with the last messages that were published."""
    lines = [line(each) for each in published[-LATEST:]]
    if len(published) > LATEST:
        lines.insert(0, f"... {len(published) - LATEST} before these:")
    return section(f"published, {len(published)}", lines)
