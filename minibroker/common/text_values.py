"""Parses lists, booleans and sizes in settings that are given as text."""

from __future__ import annotations

import re
from collections.abc import Collection

UNITS = {
    "": 1, "k": 10**3, "m": 10**6, "g": 10**9, "t": 10**12,
    "ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30, "ti": 1 << 40,
}  # fmt: skip
BOOLEANS = {
    "yes": True, "true": True, "on": True, "1": True,
    "no": False, "false": False, "off": False, "0": False,
}  # fmt: skip
"""The accepted spellings of a boolean, in lower case."""


def split_commas(text: str) -> list[str]:
    """Split a comma-separated list, removing whitespace and empty items."""
    return [each.strip() for each in text.split(",") if each.strip()]


def parse_size(text: str) -> int:
    """Return the bytes in a size such as "512MB" or "1GiB". Raises `ValueError` if invalid."""
    match = re.fullmatch(r"([0-9]{1,20}(?:\.[0-9]+)?) *([a-z]{0,2}?)b?", text.strip().lower())
    if match is None or match[2] not in UNITS:
        raise ValueError("expected a size such as 512MB or 1GiB")
    return round(float(match[1]) * UNITS[match[2]])


def parse_names(option: str, value: object) -> list[str]:
    """Parse a comma-separated string or a collection of names. Raises `ValueError` otherwise."""
    if isinstance(value, str):
        value = [each.strip() for each in value.split(",")]
    if value is None:
        return []
    if isinstance(value, Collection) and all(each and isinstance(each, str) for each in value):
        return list(value)
    raise ValueError(f"{option} must be a list of names or a comma-separated string, not {value!r}")
