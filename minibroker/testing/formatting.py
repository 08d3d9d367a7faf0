"""Formatting helpers for reports and assertion messages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

MAX_LISTED = 20
"""Maximum number of items in a numbered list."""
MAX_RECENT = 10
"""Maximum number of recent publishes, errors or faults in a report."""


def requeued_text(times: int) -> str:
    """Return a suffix such as " (requeued 2 times)", or "" for 0."""
    return f" (requeued {pluralize(times, 'time')})" if times else ""


def samples(bodies: Sequence[object]) -> str:
    """Return a suffix that shows the first three message bodies."""
    few = ", ".join(truncated_repr(each, 60) for each in bodies[:3])
    return f": {few}" + (", ..." if len(bodies) > 3 else "")


def truncated_repr(value: object, max_length: int = 200) -> str:
    """Return the `repr` of a value, truncated to `max_length` characters."""
    text = repr(value)
    return text if len(text) <= max_length else f"{text[:max_length]}... ({len(text)} characters)"


def pluralize(items: Sequence[object] | int, singular: str, plural: str = "") -> str:
    """Format a count with its noun: "1 message", "3 messages"."""
    number = items if isinstance(items, int) else len(items)
    return f"{number} {singular if number == 1 else plural or f'{singular}s'}"


def numbered_lines(items: Sequence[object], indent: str = "  ") -> list[str]:
    """Format up to 20 items as numbered lines."""
    lines = [f"{indent}{number}. {thing}" for number, thing in enumerate(items[:MAX_LISTED], 1)]
    if len(items) > MAX_LISTED:
        lines.append(f"{indent}... and {len(items) - MAX_LISTED} more")
    return lines


def section(title: str, items: Iterable[object]) -> list[str]:
    """Return a title line followed by indented items, or no lines if there are no items."""
    lines = [f"  {thing}" for thing in items]
    return [f"{title}:", *lines] if lines else []


def latest_published[T](published: Sequence[T], line: Callable[[T], str] = str) -> list[str]:
    """Return the report section that lists the most recently published messages."""
    lines = [line(each) for each in published[-MAX_RECENT:]]
    if len(published) > MAX_RECENT:
        lines.insert(0, f"... {len(published) - MAX_RECENT} earlier messages omitted")
    return section(f"published ({len(published)})", lines)
