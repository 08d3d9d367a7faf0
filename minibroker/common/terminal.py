"""Keeps terminal escape sequences out of the output of every command.

Names, headers and error texts come from other clients and from files. A command that prints one
must not let it clear the screen or set the window title.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO, cast

_CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")
"""Control characters other than tabs and line ends, and the marks that reverse text."""


class _EscapingStream:
    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        # This form of escape is also valid inside a JSON string.
        self._stream.write(_CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        self.write("".join(lines))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def _escaping(stream: TextIO | None) -> TextIO:
    return cast("TextIO", stream and _EscapingStream(stream))  # pythonw.exe has no streams


@contextmanager
def escaping_output() -> Iterator[None]:
    """Escape control characters in the text written to standard output and standard error."""
    with redirect_stdout(_escaping(sys.stdout)), redirect_stderr(_escaping(sys.stderr)):
        yield
