"""A double of the `os` module's file functions as they behave on Windows.

Functions that Windows lacks are missing, and operations that Windows forbids on open files fail.
Sources: the documentation of Python's `os`, and of Windows' `CreateFile` (sharing modes) and
`MoveFileEx`.

The double only tracks files that were opened through it, so a test must close any file that it
opened another way.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from minibroker.storage.commit import durability
from minibroker.storage.inspection import directory
from minibroker.storage.segments import lock, windows
from minibroker.storage.segments.windows import WindowsFileSystem

__all__ = ["WindowsOs", "as_on_windows"]

MISSING = {
    "O_CLOEXEC", "fdatasync", "fork", "posix_fallocate", "pread", "pwrite", "register_at_fork",
    "statvfs",
}  # fmt: skip


class WindowsOs:
    """Everything else is that of this system."""

    def __init__(self) -> None:
        self.opened: dict[int, str] = {}
        self.refused = 0
        """How often somebody was in the way."""
        self.links = True
        """Whether the disk has them: FAT does not."""

    def __getattr__(self, name: str) -> Any:
        if name in MISSING:
            raise AttributeError(name)
        return getattr(os, name)

    def open(self, path: str, flags: int, mode: int = 0o777) -> int:
        if Path(path).is_dir():
            raise PermissionError(errno.EACCES, "Permission denied", path)
        descriptor = os.open(path, flags, mode)
        self.opened[descriptor] = str(Path(path).resolve())
        return descriptor

    def close(self, descriptor: int) -> None:
        self.opened.pop(descriptor, None)
        os.close(descriptor)

    def unlink(self, path: str) -> None:
        self._refuse_open(path)
        os.unlink(path)  # noqa: PTH108 -- that is what is wrapped

    def replace(self, source: str, target: str) -> None:
        self._refuse_open(source)
        self._refuse_open(target)
        os.replace(source, target)  # noqa: PTH105 -- that is what is wrapped

    def link(self, source: str, target: str) -> None:
        if not self.links:
            raise OSError(errno.EINVAL, "Incorrect function", source)
        os.link(source, target)

    def _refuse_open(self, path: str) -> None:
        place = Path(path)
        for other in self.opened.copy().values():  # the log's thread opens and deletes meanwhile
            if _is_same(place, other):
                self.refused += 1
                raise PermissionError(errno.EACCES, "it is being used by another process", path)


def _is_same(place: Path, other: str) -> bool:
    try:
        return place.samefile(other)
    except FileNotFoundError:
        return False


class Msvcrt:
    """The one function of the module `msvcrt` that is needed, on this system's locks."""

    LK_NBLCK = 2

    def __init__(self) -> None:
        self._flock: Any = lock.fcntl

    def locking(self, descriptor: int, mode: int, size: int) -> None:
        assert (mode, size) == (self.LK_NBLCK, 1)
        assert os.lseek(descriptor, 0, os.SEEK_CUR) > os.fstat(descriptor).st_size
        try:
            self._flock.flock(descriptor, self._flock.LOCK_EX | self._flock.LOCK_NB)
        except BlockingIOError:
            raise PermissionError(errno.EACCES, "Permission denied") from None


def as_on_windows(patch: pytest.MonkeyPatch) -> WindowsOs:
    """From here on logs are opened as on Windows."""
    system = WindowsOs()
    patch.setattr(windows, "os", system)
    patch.setattr(windows, "RETRY_TIMEOUT", 0.05)
    patch.setattr(lock, "msvcrt", Msvcrt())
    patch.setattr(lock, "fcntl", None)
    for module in (durability, directory):
        patch.setattr(module, "disk_file_system", WindowsFileSystem)
    return system
