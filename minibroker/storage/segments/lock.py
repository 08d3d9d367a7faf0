"""An exclusive lock on a data directory, which the operating system releases when the process
exits.

The process ID in the lock file is only informational. A copy of the directory is not locked.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Self

from ...common.forks import on_fork
from ...errors import LogLocked
from .ownership import adopt_directory_owner, no_follow_flag

try:
    import fcntl
except ImportError:  # pragma: no cover -- Windows
    fcntl = None  # type: ignore[assignment]  # checked before use
# Imported by name, because type checkers see the module as empty on other platforms.
msvcrt: Any = import_module("msvcrt") if os.name == "nt" else None


LOCK_FILE = "lock"
PARENT_EXIT_TIMEOUT = 1.0
"""Seconds that a forked child waits for an ancestor process to release the directory.

The ancestor may be about to exit, as the parent of a daemonizing program does.
"""
POLL_INTERVAL = 0.01
"""Seconds between attempts to take the lock during that wait."""
_WINDOWS_LOCK_OFFSET = 1 << 30
"""The offset of the byte that is locked on Windows.

Other processes cannot read a locked byte there, so it is far beyond the process ID.
"""
_parents: set[bytes] = set()
"""The IDs of the ancestor processes that held a directory lock when they forked."""


class DirectoryLock:
    """An exclusive lock on a data directory, acquired by the constructor.

    Args:
        directory: The data directory, which must exist.
        name: The name of the lock file. Locks with different names are independent.

    Raises:
        LogLocked: The directory is already locked. The message includes the owner's process ID.
        OSError: The lock file cannot be opened.
    """

    def __init__(self, directory: str | os.PathLike[str], name: str = LOCK_FILE) -> None:
        path = Path(directory)
        flags = os.O_RDWR | os.O_CREAT | getattr(os, "O_CLOEXEC", 0) | getattr(os, "O_BINARY", 0)
        self._descriptor: int | None = os.open(path / name, flags | no_follow_flag(path), 0o600)
        on_fork(self._forked)
        try:
            if not os.fstat(self._descriptor).st_size:  # Only a new lock file is empty.
                adopt_directory_owner(self._descriptor, path)
            self._acquire(self._descriptor, path)
        except BaseException:
            self.release()
            raise

    def _acquire(self, descriptor: int, directory: Path) -> None:
        end = time.monotonic() + PARENT_EXIT_TIMEOUT
        while not _try_lock(descriptor):
            owner = _read_owner(descriptor)
            if owner not in _parents or time.monotonic() >= end:
                raise _locked_error(directory, owner)
            time.sleep(POLL_INTERVAL)
        os.lseek(descriptor, 0, os.SEEK_SET)
        size = 0
        with suppress(OSError):  # A full disk must not keep the directory from being drained.
            size = os.write(descriptor, b"%d\n" % os.getpid())
        with suppress(OSError):  # Truncating first would give up the file's disk block.
            os.ftruncate(descriptor, size)

    def release(self) -> None:
        """Release the lock. Releasing it again has no effect."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with suppress(OSError):
                os.close(descriptor)

    def _forked(self, parent: int) -> None:
        """Close the inherited descriptor in a forked child.

        The parent keeps the lock, and the child must not hold it after the parent exits. See
        `forks.on_fork`.
        """
        if self._descriptor is not None:
            _parents.add(b"%d" % parent)
            self.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


@contextmanager
def lock_read_only(directory: Path) -> Iterator[None]:
    """Lock a directory without writing to it, as on a read-only mount, if it has a lock file.

    Raises:
        LogLocked: A broker has the directory open, possibly through another mount.
    """
    path = directory / LOCK_FILE
    with path.open("rb") if path.exists() else nullcontext() as file:
        if file is not None and not _try_lock(file.fileno()):
            raise _locked_error(directory, _read_owner(file.fileno()))
        yield


def _read_owner(descriptor: int) -> bytes:
    os.lseek(descriptor, 0, os.SEEK_SET)
    return os.read(descriptor, 32).split(b"\n")[0]


def _locked_error(directory: Path, owner: bytes) -> LogLocked:
    process = owner.decode(errors="replace")
    holder = f"process {process}" if process else "another process"
    if process == str(os.getpid()):
        holder = f"this process ({process})"
    locked = LogLocked(f"{directory} is open in {holder}")
    locked.process = int(process) if process.isdigit() else None
    return locked


def _try_lock(descriptor: int) -> bool:
    """Try to take the lock without blocking, and return whether that succeeded."""
    try:
        if fcntl is None:
            os.lseek(descriptor, _WINDOWS_LOCK_OFFSET, os.SEEK_SET)
            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        else:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:
        return False
    return True
