"""Marks and helpers for tests that use features which Windows does not have."""

from __future__ import annotations

import asyncio
import ctypes
import re
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from minibroker.storage.segments.filesystem import DiskFile
from minibroker.storage.segments.windows import WindowsFile

WINDOWS = sys.platform == "win32"
WINE = WINDOWS and hasattr(ctypes.CDLL("ntdll"), "wine_get_version")
LOG_FILE = WindowsFile if WINDOWS else DiskFile
"""The class of a data directory's files, for tests that make a write fail or stall."""


def requires(feature: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test on Windows, which lacks `feature`."""
    return pytest.mark.skipif(WINDOWS, reason=f"Windows has no {feature}")


def skip_under_wine(defect: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test under Wine, but not on Windows itself."""
    return pytest.mark.skipif(WINE, reason=defect)


def set_home(monkeypatch: pytest.MonkeyPatch, directory: str | Path) -> None:
    """Make `~` expand to `directory`."""
    monkeypatch.setenv("USERPROFILE" if WINDOWS else "HOME", str(directory))


@contextmanager
def resource_limit(name: str, maximum: int) -> Iterator[None]:
    """Lower a limit of this process, such as "RLIMIT_FSIZE". Skips the test on Windows."""
    resource = pytest.importorskip("resource", reason="Windows has no resource limits")
    limit = getattr(resource, name)
    before = resource.getrlimit(limit)
    resource.setrlimit(limit, (maximum, before[1]))  # Python ignores SIGXFSZ
    try:
        yield
    finally:
        resource.setrlimit(limit, before)


def run_on_selector_loop(coroutine) -> None:
    """Run a coroutine on a loop with `add_reader`, which the default loop on Windows lacks."""
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(coroutine)


def address_in_use() -> str:
    """Return a pattern for MiniBroker's and this system's error text for a port in use."""
    with socket.create_server(("127.0.0.1", 0)) as taken, socket.socket() as other:
        with pytest.raises(OSError) as caught:  # noqa: PT011 -- the text is the result
            other.bind(taken.getsockname())
        return f"Address already in use|{re.escape(caught.value.strerror)}"


needs_socket_owners = skip_under_wine("the table of sockets is empty without Wine's drivers")
