"""File access on Windows, where an open file cannot be renamed, replaced or deleted.

These operations therefore close the file without its readers noticing, and reopen it at the new
location of its contents.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from threading import Lock, RLock

from .filesystem import TEMP_SUFFIX, DiskFileSystem, File

_FLAGS = os.O_RDWR | getattr(os, "O_BINARY", 0)
RETRY_TIMEOUT = 2.0
"""Seconds to keep retrying while another program, such as a virus scanner, has the file open."""
RETRY_DELAY = 0.01
"""Seconds between retries."""


def disk_file_system(directory: str | bytes | os.PathLike[str]) -> DiskFileSystem:
    """Return this platform's file system for a directory, creating the directory if necessary.

    Raises:
        OSError: The directory cannot be created.
    """
    return (WindowsFileSystem if os.name == "nt" else DiskFileSystem)(directory)


class WindowsFile(File):
    """A `File` that can be renamed or deleted while it is open. Thread-safe."""

    __slots__ = ("_descriptor", "_files", "_lock", "_sync_descriptor", "_sync_lock", "name", "path")

    def __init__(self, files: WindowsFileSystem, name: str, path: str, flags: int = 0) -> None:
        self._lock = RLock()
        self.name = name
        self.path = path
        """The current path of the file's contents."""
        self._files = files
        self._descriptor = os.open(path, _FLAGS | flags, 0o600)
        self._sync_descriptor = -1
        """A second descriptor, because Windows makes a write wait for a sync of the same one."""
        self._sync_lock = Lock()
        """Held during a sync, and while the file is suspended. Acquire it before `_lock`."""

    def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`. The result is shorter only at the end of the file."""
        parts: list[bytes] = []
        with self._lock:
            os.lseek(self._descriptor, offset, os.SEEK_SET)
            while size > 0:
                part = os.read(self._descriptor, min(size, 1 << 30))
                if not part:
                    break
                parts.append(part)
                size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`."""
        rest = memoryview(data)
        with self._lock:
            os.lseek(self._descriptor, offset, os.SEEK_SET)
            while rest:
                rest = rest[os.write(self._descriptor, rest[: 1 << 30]) :]

    def sync(self) -> None:
        """Flush all written data to disk. Other threads can read and write in the meantime."""
        with self._sync_lock:
            if self._sync_descriptor < 0 <= self._descriptor:
                self._sync_descriptor = _retry(lambda: os.open(self.path, _FLAGS))
            os.fsync(self._sync_descriptor)

    def resize(self, size: int) -> None:
        """Truncate or extend the file. New space is allocated at once, because the file is not
        sparse.
        """
        with self._lock:
            if size != os.fstat(self._descriptor).st_size:
                os.ftruncate(self._descriptor, size)

    def close(self) -> None:
        """Close the file. Closing it again has no effect."""
        with self._files.lock, self._sync_lock, self._lock:  # The same lock order as in `rename`.
            if self._descriptor >= 0:
                self._close_descriptors()
                self._files.on_file_closed(self)

    def suspend(self) -> None:
        """Close the file temporarily. Its other methods block until `resume` is called."""
        self._sync_lock.acquire()
        self._lock.acquire()
        self._close_descriptors()

    def resume(self, path: str) -> None:
        """Reopen a suspended file at the new path of its contents."""
        self.path = path
        with suppress(OSError):  # A later read fails because the file is closed.
            self._descriptor = _retry(lambda: os.open(path, _FLAGS))
        self._lock.release()
        self._sync_lock.release()

    def _close_descriptors(self) -> None:
        descriptors = self._descriptor, self._sync_descriptor
        self._descriptor = self._sync_descriptor = -1
        for descriptor in descriptors:
            if descriptor >= 0:
                os.close(descriptor)


class WindowsFileSystem(DiskFileSystem):
    """A `FileSystem` for Windows. A process must access each directory through a
    single instance.
    """

    def __init__(self, directory: str | bytes | os.PathLike[str]) -> None:
        super().__init__(directory)
        self.lock = RLock()
        self._open: list[WindowsFile] = []
        self._numbers = count()

    def list(self) -> dict[str, int]:
        """Return the size in bytes of each file, omitting files that are deleted but still open."""
        with self.lock:
            aside = {each.path for each in self._open if each.path != self._path(each.name)}
            found = super().list()
            return {name: size for name, size in found.items() if self._path(name) not in aside}

    def free(self) -> int | None:
        """Return the free disk space in bytes. Raises `OSError` on failure."""
        import shutil  # noqa: PLC0415 -- slow to import, and only Windows needs it

        return shutil.disk_usage(self.directory).free

    def open(self, name: str) -> WindowsFile:  # type: ignore[override]  # also a `File`
        """Open an existing file for reading and writing."""
        return self._opened(name, 0)

    def create(self, name: str) -> WindowsFile:  # type: ignore[override]  # also a `File`
        """Create and open an empty file, replacing any file with the same name."""
        with self.lock:
            self.delete(name)
            return self._opened(name, os.O_CREAT | os.O_EXCL)

    def _opened(self, name: str, flags: int) -> WindowsFile:
        with self.lock:
            file = WindowsFile(self, name, self._path(name), flags)
            self._open.append(file)
            return file

    def on_file_closed(self, file: WindowsFile) -> None:
        """Stop tracking a closed file. If it was the last reader of a deleted file, remove the
        contents.
        """
        self._open.remove(file)
        aside = file.path != self._path(file.name)
        if aside and all(each.path != file.path for each in self._open):
            _discard(file.path)

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically. Readers of the file that it replaces keep the old contents."""
        source, target = self._path(old), self._path(new)
        with self.lock:
            replaced, moved = self._suspend(target), self._suspend(source)
            aside = self._temporary_path(new) if replaced else ""
            replaced_path, moved_path = target, source
            try:
                if replaced:
                    _link_or_copy(target, aside)
                _retry(lambda: os.replace(source, target))  # noqa: PTH105 -- tests replace `os`
                replaced_path, moved_path = aside, target
            finally:
                _resume(replaced, replaced_path)
                _resume(moved, moved_path)
                if replaced and replaced_path == target:
                    _discard(aside)
            for file in moved:
                file.name = new

    def delete(self, name: str) -> None:
        """Delete a file, if it exists. Its contents stay readable until its readers close it."""
        path = self._path(name)
        with self.lock:
            readers = self._suspend(path)
            current_path = path
            try:
                if readers:
                    aside = self._temporary_path(name)
                    _retry(lambda: os.replace(path, aside))  # noqa: PTH105 -- tests replace `os`
                    current_path = aside
                else:
                    with suppress(FileNotFoundError):
                        _retry(lambda: os.unlink(path))  # noqa: PTH108 -- tests replace `os`
            finally:
                _resume(readers, current_path)

    def _temporary_path(self, name: str) -> str:
        """Return a temporary path for a deleted file that is still open.

        If a crash leaves the file behind, it is removed when the log is next opened.
        """
        return self._path(f"{name}.{next(self._numbers)}{TEMP_SUFFIX}")

    def _suspend(self, path: str) -> Sequence[WindowsFile]:
        """Close every open file with this path, and keep each one locked until `_resume`."""
        found = [each for each in self._open if each.path == path]
        for each in found:
            each.suspend()
        return found


def _resume(files: Sequence[WindowsFile], path: str) -> None:
    for each in files:
        each.resume(path)


def _discard(path: str) -> None:
    with suppress(OSError):  # It is removed when the log is next opened.
        _retry(lambda: os.unlink(path))  # noqa: PTH108 -- tests replace `os`


def _link_or_copy(path: str, aside: str) -> None:
    """Hard-link a file to `aside`, or copy it if the file system does not support links."""
    try:
        os.link(path, aside)
    except OSError:
        import shutil  # noqa: PLC0415 -- slow to import

        shutil.copyfile(path, aside)


def retry_on_windows[Result](step: Callable[[], Result]) -> Result:
    """Call `step`. On Windows, retry it briefly while another process has its file open."""
    return _retry(step) if os.name == "nt" else step()


def _retry[Result](step: Callable[[], Result]) -> Result:
    """Call `step`, retrying on `PermissionError` for up to `RETRY_TIMEOUT` seconds.

    The error occurs while another program has the file open.
    """
    end = time.monotonic() + RETRY_TIMEOUT
    while True:
        try:
            return step()
        except PermissionError:
            if time.monotonic() >= end:
                raise
            time.sleep(RETRY_DELAY)
