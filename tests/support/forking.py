"""Helpers for tests of the state that a forked child inherits from its parent."""

from __future__ import annotations

import os
import signal
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable

FORK_MARKS = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system"),
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]
"""The `pytestmark` for a module whose tests fork."""


def run_in_fork(function: Callable[[], object]) -> str:
    """Call `function` in a forked child, and return its result or exception as a string.

    The child is killed after 10 seconds.
    """
    reader, writer = os.pipe()
    child = os.fork()
    if not child:  # pragma: no cover -- in another process
        signal.alarm(10)
        try:
            result = str(function())
        except BaseException as error:  # noqa: BLE001 -- reported to the parent
            result = f"{type(error).__name__}: {error}"
        os.write(writer, result.encode())
        os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as pipe:
        result = pipe.read()
    os.waitpid(child, 0)
    return result
