"""What people are told that is no error: warnings at the line of their own program, and the name
that a misspelled one was meant to be.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterable

ALIKE = 0.75
"""From 0 to 1: how much a name has to be like one that was meant."""
MOST = 100
"""Warnings at one line of a program."""
_told: dict[tuple[str, int], int] = {}
_OURS = frozenset({"celery", "kombu", "minibroker", "minibroker_client"})
"""What stands between a mistake and who made it."""


class UsageWarning(UserWarning):
    """What a program says has no effect, or is refused by other brokers."""


def warn_user(text: str) -> None:
    """Warn at the line that called MiniBroker, whichever way it went from there.

    After a hundred at one line it is silent: a text with a value in it may be new each time.
    """
    level, frame = 1, sys._getframe()
    while frame.f_back is not None:
        if frame.f_globals.get("__name__", "").partition(".")[0] not in _OURS:
            break
        level, frame = level + 1, frame.f_back
    line = frame.f_code.co_filename, frame.f_lineno
    _told[line] = _told.get(line, 0) + 1
    if _told[line] <= MOST:
        warnings.warn(text, UsageWarning, stacklevel=level)


def nearest(name: str, known: Iterable[str]) -> str | None:
    """The known name that a misspelled one was meant to be; None if none is like it."""
    from difflib import get_close_matches  # noqa: PLC0415 -- only after a mistake

    names = {_plain(each): each for each in known}
    found = get_close_matches(_plain(name), names, 1, ALIKE)
    return names[found[0]] if found else None


def meant(name: str, known: Iterable[str]) -> str:
    """`; did you mean …?` for the end of a message about an unknown name, if one is like it."""
    found = nearest(name, known)
    return "" if found is None else f"; did you mean {found!r}?"


def _plain(name: str) -> str:
    return name.lower().replace("-", "_")


def line_of_caller() -> tuple[str, int]:
    """File and line of the program that called MiniBroker."""
    frame = sys._getframe()
    while frame.f_back is not None:
        if frame.f_globals.get("__name__", "").partition(".")[0] != "minibroker":
            break
        frame = frame.f_back
    return frame.f_code.co_filename, frame.f_lineno


def warn_at(text: str, line: tuple[str, int]) -> None:
    """Warn at a file and line. It is a warning also where warnings are errors."""
    try:
        warnings.warn_explicit(text, UsageWarning, *line)
    except UsageWarning as error:
        warnings.showwarning(error, UsageWarning, *line)
