"""A double of the `os` module's file functions as they behave on Windows.

Operations that Windows forbids on open files fail. The double lets the quick tests cover
`WindowsFileSystem`, and simulates a virus scanner and a disk without hard links.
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
from minibroker.storage.journal import snapshots
from minibroker.storage.segments import windows
from minibroker.storage.segments.windows import WindowsFileSystem

__all__ = ["WindowsOs", "as_on_windows"]


class WindowsOs:
    """Applies Windows file restrictions, and delegates all other attributes to `os`."""

    def __init__(self) -> None:
        self.opened: dict[int, str] = {}
        self.refused = 0
        """The number of operations rejected because the file was open."""
        self.links = True
        """Whether the disk supports hard links. FAT does not."""

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def open(self, path: str, flags: int, mode: int = 0o777) -> int:
        descriptor = os.open(path, flags, mode)
        self.opened[descriptor] = str(Path(path).resolve())
        return descriptor

    def close(self, descriptor: int) -> None:
        self.opened.pop(descriptor, None)
        os.close(descriptor)

    def unlink(self, path: str) -> None:
        self._refuse_open(path)
        os.unlink(path)  # noqa: PTH108 -- the wrapped function

    def replace(self, source: str, target: str) -> None:
        self._refuse_open(source)
        self._refuse_open(target)
        os.replace(source, target)  # noqa: PTH105 -- the wrapped function

    def link(self, source: str, target: str) -> None:
        if not self.links:
            raise OSError(errno.EINVAL, "Incorrect function", source)
        os.link(source, target)

    def _refuse_open(self, path: str) -> None:
        location = Path(path)
        for other in self.opened.copy().values():  # the commit thread changes the dict concurrently
            if _is_same(location, other):
                self.refused += 1
                raise PermissionError(errno.EACCES, "it is being used by another process", path)


def _is_same(location: Path, other: str) -> bool:
    try:
        return location.samefile(other)
    except FileNotFoundError:
        return False


def as_on_windows(patch: pytest.MonkeyPatch) -> WindowsOs:
    """Patch storage to open data directories as on Windows, and return the `os` double."""
    windows_os = WindowsOs()
    patch.setattr(windows, "os", windows_os)
    patch.setattr(windows, "RETRY_TIMEOUT", 0.05)
    for module in (snapshots, directory):
        patch.setattr(module, "disk_file_system", WindowsFileSystem)
    patch.setattr(durability, "lock_directory", lambda path, _: WindowsFileSystem(path))
    return windows_os
