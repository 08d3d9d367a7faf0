"""Selects the lines of a program's output that a report shows. No verdict depends on them."""

from __future__ import annotations

import re
from typing import NamedTuple

TRACEBACKS = (
    # Python, whose innermost frame is the last
    r"Traceback \(most recent call last\):\n(?P<frames>(?:[ \t].*\n)+)(?P<error>\S.*)",
    # JavaScript, Java, .NET and Ruby
    r"(?m)^ *(?P<error>(?!at )\S.*)\n(?P<frames>(?:[ \t]+(?:at |from \S+:in ).*\n?)+)",
    # Go
    r"(?m)^(?P<error>panic: .*)\n(?:.*\n){1,3}goroutine .*\n(?P<frames>(?:.*\n\t.*\n?)+)",
)
PYTHON_FRAME, OTHER_FRAME = re.compile(r'(?m)^ +(File ".*)'), re.compile(r"(?m)^[ \t]+(\S.*)")
TRACEBACK_PART = re.compile(r"\s|\W+$|Traceback \(|During handling|The above exception")
LIBRARY = re.compile(
    r"-packages\b|[/\\](lib[/\\]python3|minibroker(_client)?[/\\]|gems/|pkg/mod/)|<frozen|node[_:]"
)
"""Matches a frame in an installed package or in a language's runtime."""


class LoggedError(NamedTuple):
    """An exception in a program's output."""

    position: int
    text: str
    frame: str
    """The innermost frame of the application's own code, if there is any."""


class UsualOutput:
    """The output of the run without a fault, such as banners, which explains no failure."""

    def __init__(self, text: str) -> None:
        self._shapes = set(map(_shape, text.splitlines()))

    def _new_lines(self, text: str) -> list[str]:
        """Return the lines of a text that are unusual."""
        return [it for it in text.splitlines() if it.strip() and _shape(it) not in self._shapes]

    def new_messages(self, text: str) -> list[str]:
        """Return the unusual lines, without the parts of tracebacks."""
        return [each for each in self._new_lines(text) if not TRACEBACK_PART.match(each)]

    def last_error(self, text: str, is_fatal: bool) -> list[str]:
        """Return the last unusual exception that has passed through the application's own code.

        Libraries log the errors from which they recover, so those count only if `is_fatal`.
        """
        found = sorted(each for each in _errors_in(text) if self._new_lines(each.text))
        found = [each for each in found if each.frame] or found * is_fatal
        return [line for each in found[-1:] for line in (each.text, each.frame) if line]


def _shape(line: str) -> str:
    """Return a line without the words that differ in each run, such as times, IDs and ports."""
    return re.sub(r"\b\w*\d\w*", "", line).strip()


def _errors_in(text: str) -> list[LoggedError]:
    found = []
    for match in (match for each in TRACEBACKS for match in re.finditer(each, text)):
        lines = match["frames"]
        frames = PYTHON_FRAME.findall(lines)[::-1] or OTHER_FRAME.findall(lines)
        own = next((each for each in frames if not LIBRARY.search(each)), "")
        found.append(LoggedError(match.start(), match["error"], own))
    return found
