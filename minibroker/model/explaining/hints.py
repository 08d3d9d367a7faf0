"""Suggestions for misspelled names ("did you mean")."""

from __future__ import annotations

import difflib
from collections.abc import Collection


def nearest(name: str, names: Collection[str]) -> str | None:
    """Return the name in `names` that is most similar to `name`, or None if none is close."""
    for other in names:
        if other != name and _bare(other) == _bare(name):
            return other
    return next(iter(difflib.get_close_matches(name, names, 1)), None)


def suggestion(name: str, names: Collection[str]) -> str:
    """Return a suffix such as "; did you mean 'jobs'?" for an unknown name, or an empty string."""
    near = nearest(name, names)
    if near is None:
        return ""
    what = _difference(name, near)
    return f"; did you mean {near!r}?" + (f" (it differs only in {what})" if what else "")


def only_in(one: str, other: str) -> str:
    """Return a suffix noting that two strings differ only in case or whitespace, if they do."""
    what = _difference(one, other)
    return f"; they differ only in {what}" if what else ""


def _difference(one: str, other: str) -> str:
    if one == other or _bare(one) != _bare(other):
        return ""
    if one.casefold() == other.casefold():
        return "case"
    return "whitespace" if _spaceless(one) == _spaceless(other) else "case and whitespace"


def _spaceless(text: str) -> str:
    return "".join(text.split())


def _bare(text: str) -> str:
    return _spaceless(text).casefold()
