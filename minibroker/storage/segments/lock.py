"""One owner of a directory: a lock that the operating system lets go of when its process ends.

What is written in the file only says who it is; a copy of the directory is not locked.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Self

from ...common.forks import on_fork
from ...errors import LogLocked

try:
    import fcntl
except ImportError:  # pragma: no cover -- Windows
    fcntl = None  # type: ignore[assignment]  # asked for below
# By its name: type checkers look for what it has on this system, which is nothing.
msvcrt: Any = import_module("msvcrt") if os.name == "nt" else None


LOCK_FILE = "lock"
PATIENCE = 1.0
"""Seconds that a process waits for a directory which one has that it was forked from: that one may
be ending just now, as that of a program does that makes itself a daemon."""
LOOK = 0.01
"""Seconds between two looks meanwhile."""
_BYTE = 1 << 30
"""The byte that is locked on Windows, where nobody else can read what is: far behind the text."""
_parents: set[bytes] = set()
"""The ids of those that had a directory when this process was forked from them."""


class DirectoryLock:
    """The lock of a directory, taken when it is made.

    Raises LogLocked that names the process that has it, OSError when the file cannot be opened.
    """

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        path = Path(directory) / LOCK_FILE
        flags = os.O_RDWR | os.O_CREAT | getattr(os, "O_CLOEXEC", 0) | getattr(os, "O_BINARY", 0)
        self._descriptor: int | None = os.open(path, flags, 0o600)
        on_fork(self)
        try:
            self._take(self._descriptor, Path(directory))
        except BaseException:
            self.release()
            raise

    def _take(self, descriptor: int, directory: Path) -> None:
        end = time.monotonic() + PATIENCE
        while not _lock(descriptor):
            os.lseek(descriptor, 0, os.SEEK_SET)
            owner = os.read(descriptor, 32).split(b"\n")[0]
            if owner in _parents and time.monotonic() < end:
                time.sleep(LOOK)
                continue
            process = owner.decode(errors="replace")
            who = f"process {process}" if process else "another process"
            if process == str(os.getpid()):
                who = f"this process ({process})"
            locked = LogLocked(f"{directory} is open in {who}")
            locked.process = int(process) if process.isdigit() else None
            raise locked
        os.ftruncate(descriptor, 0)
        os.lseek(descriptor, 0, os.SEEK_SET)
        os.write(descriptor, b"%d\n" % os.getpid())

    def release(self) -> None:
        """Let go of it; twice does nothing."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with suppress(OSError):
                os.close(descriptor)

    def forked(self, parent: int) -> None:
        """In a forked child: the parent keeps it, and the child does not when the parent ends.

        See `forks.ForkAware`.
        """
        if self._descriptor is not None:
            _parents.add(b"%d" % parent)
            self.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


def _lock(descriptor: int) -> bool:
    """Take the lock; False: somebody has it."""
    try:
        if fcntl is None:
            os.lseek(descriptor, _BYTE, os.SEEK_SET)
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        else:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        return False
    return True
