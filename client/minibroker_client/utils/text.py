"""String helpers: fuzzy matching, version parsing and regular expression escaping."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from difflib import SequenceMatcher

from .kombu_version import version_info_t

__all__ = ["escape_regex", "fmatch_best", "fmatch_iter", "version_string_as_tuple"]

_VERSION = re.compile(r"(\d+)(?:\.(\d+))?(?:\.(\d+))?[.]?([^-]*)(?:-(.*))?")


def escape_regex(p: str, white: str = "") -> str:
    """Escape `p` for use in a regular expression, except for the characters in `white`."""
    return "".join(each if each in white else re.escape(each) for each in p)


def fmatch_iter(
    needle: str, haystack: Iterable[str], min_ratio: float = 0.6
) -> Iterator[tuple[float, str]]:
    """Yield `(ratio, name)` for each name whose similarity to `needle` is at least `min_ratio`."""
    for name in haystack:
        ratio = SequenceMatcher(None, needle, name).ratio()
        if ratio >= min_ratio:
            yield ratio, name


def fmatch_best(needle: str, haystack: Iterable[str], min_ratio: float = 0.6) -> str | None:
    """Return the name most similar to `needle`, or `None` if none reaches `min_ratio`."""
    return max(fmatch_iter(needle, haystack, min_ratio), default=(0.0, None))[1]


def version_string_as_tuple(s: str) -> version_info_t:
    """Parse a version string, for example `5.3.0rc1` into `(5, 3, 0, "rc1", "")`."""
    found = _VERSION.match(s)
    if found is None:
        raise ValueError(f"invalid version {s!r}: expected a form such as 5.3.0")
    major, minor, micro, level, serial = found.groups()
    return version_info_t(int(major), int(minor or 0), int(micro or 0), level, serial or "")
