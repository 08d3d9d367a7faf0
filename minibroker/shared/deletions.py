"""Notifies an event loop when a file disappears from a directory. Uses inotify, so only Linux."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from io import FileIO
from pathlib import Path

IN_MOVED_FROM, IN_MOVED_TO, IN_DELETE = 0x40, 0x80, 0x200
IN_DELETE_SELF, IN_MOVE_SELF = 0x400, 0x800
EVENTS = IN_MOVED_FROM | IN_MOVED_TO | IN_DELETE | IN_DELETE_SELF | IN_MOVE_SELF
READ_SIZE = 64 << 10


class DeletionWatch:
    """Reports that a directory, or a file in it, was deleted, moved or replaced."""

    def __init__(self, directory: Path, loop: asyncio.AbstractEventLoop) -> None:
        """Start recording changes. Raises `OSError` if the system cannot report them."""
        if sys.platform != "linux":
            raise OSError("inotify requires Linux")
        try:
            import ctypes  # noqa: PLC0415 -- takes milliseconds
        except ImportError as error:
            raise OSError("inotify requires ctypes") from error
        library = ctypes.CDLL(None)
        self._loop = loop
        descriptor = library.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if descriptor < 0:
            raise OSError("no inotify instance is available")
        self._events = FileIO(descriptor)  # eventlet's `os.read` would block
        if library.inotify_add_watch(descriptor, os.fsencode(directory), EVENTS) < 0:
            self._events.close()
            raise OSError(f"inotify cannot watch {directory}")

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
