"""Parses lists and booleans in settings that are given as text."""

from __future__ import annotations

BOOLEANS = {
    "yes": True, "true": True, "on": True, "1": True,
    "no": False, "false": False, "off": False, "0": False,
}  # fmt: skip
"""The accepted spellings of a boolean, in lower case."""


def split_commas(text: str) -> list[str]:
    """Split a comma-separated list, removing whitespace and empty items."""
    return [each.strip() for each in text.split(",") if each.strip()]
