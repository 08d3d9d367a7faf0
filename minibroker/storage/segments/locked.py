"""File access that stays with the data directory that a broker has locked.

On POSIX systems, a directory can be deleted, moved or replaced by a backup while a broker has it
open. Writes to the open files then succeed but are lost, and new files would corrupt the
replacement. Windows does not allow any of this while files are open.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from ...common.forks import on_fork
from ...common.real_time import monotonic
from ...errors import LogLocked
from .filesystem import DiskFile, DiskFileSystem
from .lock import LOCK_FILE, DirectoryLock
from .segment import is_segment
from .windows import disk_file_system

type Version = tuple[int, int, int]
"""A directory's device and inode numbers, and its change time in nanoseconds."""
FINE_TICK, COARSE_TICK = 0.02, 2.0
"""The resolution of change times in seconds: normally, and if they are rounded as on FAT."""
RELOCK_DELAY = 1.0
"""Seconds before a deleted lock file is created again. Doing so at once would make `rm -r` fail."""


class DirectoryGone(OSError):
    """The data directory's path no longer leads to the log that the broker has open."""


def lock_directory(directory: str | bytes | os.PathLike[str], cleanup: ExitStack) -> DiskFileSystem:
    """Lock a data directory until `cleanup` is closed. The directory is created if necessary.

    Raises:
        LogLocked: Another broker has the directory open.
        OSError: The directory cannot be created or opened.
    """
    if os.name == "nt":  # pragma: no cover -- Windows
        files = disk_file_system(directory)
        cleanup.enter_context(DirectoryLock(files.directory))
        return files
    return LockedDirectory(directory, cleanup)


class LockedDirectory(DiskFileSystem):
    """A locked directory whose operations raise `DirectoryGone` unless it is still in place.

    It is in place if its path leads to the same newest segment and to no other lock file.
    """

    def __init__(self, directory: str | bytes | os.PathLike[str], cleanup: ExitStack) -> None:
        """Lock the directory until `cleanup` is closed."""
        super().__init__(directory)
        self._cleanup = cleanup
        self._lock_path = str(self.directory / LOCK_FILE)
        self._seen: tuple[Version, float] = (0, 0, 0), 0.0
        """The directory's latest version, and when it was first seen."""
        self._verified_version: Version | None = None
        self._relocking = threading.RLock()
        self._newest: DiskFile | None = None
        """The newest segment. It is kept open so that its inode number is not reused."""
        self._descriptor = os.open(self.directory, os.O_RDONLY)
        cleanup.callback(self._close)
        on_fork(self._forked)
        self._lock()
        self._itself = str(self.directory), _identity(".", self._descriptor)
        self._watched = self._itself
        """The path and identity of the newest segment, or of the directory if it has none."""
        self._watch_newest_segment()

    def _lock(self) -> None:
        self._cleanup.enter_context(DirectoryLock(self.directory))
        self._lock_identity = _identity(self._lock_path)
        self._relock_at: float | None = None

    def _close(self) -> None:
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)
        if self._newest is not None:
            self._newest.close()

    def _forked(self, parent: int) -> None:
        """Close the inherited descriptors in a forked child. See `forks.on_fork`."""
        self._close()

    def verify(self) -> None:
        """Raise `DirectoryGone` unless the directory is still in place. Thread-safe."""
        try:
            version = _version(self._itself[0])
            if version == self._verified_version:
                return
            started = monotonic()
            self._verify_files()
        except PermissionError:  # The process has dropped its privileges; open files still work.
            return
        # Querying a segment makes its next fsync slower, so that is skipped while the directory is
        # unchanged. A change within the same tick of the file system's clock would go unnoticed.
        tick = COARSE_TICK if version[-1] % 10**7 == 0 else FINE_TICK
        if version != self._seen[0]:
            self._seen = version, monotonic()
        elif self._relock_at is None and started >= self._seen[1] + tick:
            self._verified_version = version

    def _verify_files(self) -> None:
        watched = path, identity = self._watched
        found, lock = _identity(path), _identity(self._lock_path)
        # Another thread may be replacing the watched segment.
        if found != identity and watched is self._watched:
            reason = "it was deleted, moved or replaced"
            raise DirectoryGone(errno.ESTALE, reason, str(self.directory))
        if lock is None:
            self._restore_lock()
        elif lock != self._lock_identity:
            with self._relocking:  # Another thread may have just restored the lock.
                if lock != self._lock_identity:
                    reason = "its lock file was replaced"
                    raise DirectoryGone(errno.ESTALE, reason, str(self.directory))

    def _restore_lock(self) -> None:
        if self._relock_at is None:
            self._relock_at = monotonic() + RELOCK_DELAY
        elif monotonic() >= self._relock_at and self._descriptor is not None:
            with self._relocking, suppress(LogLocked, OSError):
                self._lock()

    def _watch_newest_segment(self) -> None:
        at = self._descriptor
        if self._newest is not None:
            self._newest.close()
            self._newest = None
        with suppress(OSError):  # For example, the process has no free file descriptor.
            names = os.listdir(self.directory if at is None else at)  # noqa: PTH208 -- a descriptor
            if name := max(filter(is_segment, names), default=None):
                self._newest = super().open(name)
                self._watched = str(self.directory / name), _identity(self._path(name), at)

    @contextmanager
    def _changing_file(self, name: str) -> Iterator[None]:
        self.verify()
        if is_segment(name) and (self._newest is None or name >= self._newest.name):
            self._watched = self._itself
        try:
            yield
        finally:
            if self._watched is self._itself:
                self._watch_newest_segment()

    def open(self, name: str) -> DiskFile:
        """Open an existing file for reading and writing."""
        self.verify()
        return super().open(name)

    def create(self, name: str) -> DiskFile:
        """Create and open an empty file, replacing any file with the same name."""
        with self._changing_file(name):
            return super().create(name)

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any file with the new name."""
        with self._changing_file(new):
            super().rename(old, new)

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""
        with self._changing_file(name):
            super().delete(name)


def _version(path: str) -> Version:
    try:
        found = os.stat(path)  # noqa: PTH116 -- on the hot path
    except FileNotFoundError, NotADirectoryError:
        return 0, 0, 0
    return found.st_dev, found.st_ino, found.st_ctime_ns


def _identity(path: str, directory: int | None = None) -> tuple[int, int] | None:
    """Return a file's device and inode numbers, or `None` if it does not exist."""
    try:
        found = os.stat(path, dir_fd=directory)
    except FileNotFoundError, NotADirectoryError:
        return None
    return found.st_dev, found.st_ino
