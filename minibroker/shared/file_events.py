"""Waits for files to appear in a directory or to disappear, without polling. Uses inotify."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Callable
from io import FileIO
from pathlib import Path

IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE, IN_DELETE = 0x40, 0x80, 0x100, 0x200
IN_DELETE_SELF, IN_MOVE_SELF = 0x400, 0x800
DELETIONS = IN_MOVED_FROM | IN_MOVED_TO | IN_DELETE | IN_DELETE_SELF | IN_MOVE_SELF
READ_SIZE = 64 << 10


class DeletionWatch:
    """Reports that a directory, or a file in it, was deleted, moved or replaced."""

    def __init__(self, directory: Path, loop: asyncio.AbstractEventLoop) -> None:
        """Start recording changes. Raises `OSError` if the system cannot report them."""
        self._events, self._loop = _open_events(directory, DELETIONS), loop

    def notify(self, callback: Callable[[], None]) -> None:
        """Call `callback` if there is a change after the last `reset`. It must call `reset`."""
        self._loop.add_reader(self._events.fileno(), callback)

    def reset(self) -> None:
        """Cancel the notification, and discard the changes so far."""
        self._loop.remove_reader(self._events.fileno())
        self._events.read(READ_SIZE)

    def close(self) -> None:
        """Stop watching."""
        self.reset()
        self._events.close()


def wait_for_file(file: Path, poll_interval: float) -> None:
    """Block until a file exists. If the system cannot report that, check at this interval."""
    try:
        events = _open_events(file.parent, IN_CREATE | IN_MOVED_TO)
    except OSError:
        while not file.exists():
            time.sleep(poll_interval)
        return
    with events:
        os.set_blocking(events.fileno(), True)
        while not file.exists():
            events.read(READ_SIZE)


def _open_events(directory: Path, kinds: int) -> FileIO:
    if sys.platform != "linux":
        raise OSError("inotify requires Linux")
    try:
        import ctypes  # noqa: PLC0415 -- takes milliseconds
    except ImportError as error:
        raise OSError("inotify requires ctypes") from error
    library = ctypes.CDLL(None)
    descriptor = library.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    if descriptor < 0:
        raise OSError("no inotify instance is available")
    events = FileIO(descriptor)  # eventlet's `os.read` would block
    if library.inotify_add_watch(descriptor, os.fsencode(directory), kinds) < 0:
        events.close()
        raise OSError(f"inotify cannot watch {directory}")
    return events
