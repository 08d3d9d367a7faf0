"""Files as Windows has them: one that is open can be neither renamed, replaced nor deleted.

So who does that closes the file behind the back of whoever reads it, and opens it again where its
contents are then. Only `os` is asked, with what it has there, and a test puts one in its place that
refuses what Windows refuses. Not tried on a real Windows.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from threading import RLock
from typing import TypeVar

from .filesystem import TEMPORARY, DiskFileSystem

Result = TypeVar("Result")

_FLAGS = os.O_RDWR | getattr(os, "O_BINARY", 0)
PATIENCE = 2.0
"""Seconds for which it is tried again what others are in the way of: a virus scanner, a backup."""
PAUSE = 0.01
"""Seconds between two tries."""


def on_disk(directory: str | bytes | os.PathLike[str]) -> DiskFileSystem:
    """A directory of this system, made if it is not there. Raises OSError."""
    return (WindowsFileSystem if os.name == "nt" else DiskFileSystem)(directory)


class WindowsFile:
    """An open file, which may get another name meanwhile. Any thread may use it."""

    __slots__ = ("_descriptor", "_files", "lock", "name", "path")

    def __init__(self, files: WindowsFileSystem, name: str, path: str, flags: int = 0) -> None:
        self.lock = RLock()
        self.name = name
        self.path = path
        """Where its contents are."""
        self._files = files
        self._descriptor = os.open(path, _FLAGS | flags, 0o600)

    def read(self, offset: int, size: int) -> bytes:
        """See `File`."""
        parts: list[bytes] = []
        with self.lock:
            os.lseek(self._descriptor, offset, os.SEEK_SET)
            while size > 0:
                part = os.read(self._descriptor, min(size, 1 << 30))
                if not part:
                    break
                parts.append(part)
                size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """See `File`."""
        rest = memoryview(data)
        with self.lock:
            os.lseek(self._descriptor, offset, os.SEEK_SET)
            while rest:
                rest = rest[os.write(self._descriptor, rest[: 1 << 30]) :]

    def sync(self) -> None:
        """See `File`."""
        with self.lock:
            os.fsync(self._descriptor)

    def resize(self, size: int) -> None:
        """See `File`. New room is taken on the disk at once, as nothing is sparse there."""
        with self.lock:
            if size != os.fstat(self._descriptor).st_size:
                os.ftruncate(self._descriptor, size)

    def close(self) -> None:
        """See `File`."""
        with self._files.lock, self.lock:  # in the order in which `rename` takes them
            if self._descriptor >= 0:
                self.suspend()
                self._files.closed(self)

    def suspend(self) -> None:
        """Close the file for a moment. Called with the lock."""
        descriptor, self._descriptor = self._descriptor, -1
        os.close(descriptor)

    def resume(self, path: str) -> None:
        """Go on with the same contents at another path. Called with the lock."""
        self.path = path
        self._descriptor = _retry(lambda: os.open(path, _FLAGS))


class WindowsFileSystem(DiskFileSystem):
    """A directory of Windows, which one process uses through one object."""

    def __init__(self, directory: str | bytes | os.PathLike[str]) -> None:
        super().__init__(directory)
        self.lock = RLock()
        self._open: list[WindowsFile] = []
        self._numbers = count()

    def list(self) -> dict[str, int]:
        """See `FileSystem`. What is open and deleted is not there."""
        with self.lock:
            aside = {each.path for each in self._open if each.path != self._path(each.name)}
            found = super().list()
            return {name: size for name, size in found.items() if self._path(name) not in aside}

    def free(self) -> int | None:
        """Bytes that may still be written here. Raises OSError."""
        return shutil.disk_usage(self.directory).free

    def open(self, name: str) -> WindowsFile:  # type: ignore[override]  # another `File`
        """See `FileSystem`."""
        return self._opened(name, 0)

    def create(self, name: str) -> WindowsFile:  # type: ignore[override]  # another `File`
        """See `FileSystem`."""
        with self.lock:
            self.delete(name)
            return self._opened(name, os.O_CREAT | os.O_EXCL)

    def _opened(self, name: str, flags: int) -> WindowsFile:
        with self.lock:
            file = WindowsFile(self, name, self._path(name), flags)
            self._open.append(file)
            return file

    def closed(self, file: WindowsFile) -> None:
        """A file is not open any more; the last one of what is deleted takes that away."""
        self._open.remove(file)
        aside = file.path != self._path(file.name)
        if aside and all(each.path != file.path for each in self._open):
            _discard(file.path)

    def rename(self, old: str, new: str) -> None:
        """See `FileSystem`."""
        source, target = self._path(old), self._path(new)
        with self.lock:
            replaced, moved = self._suspend(target), self._suspend(source)
            aside = self._aside(new) if replaced else ""
            there, contents = target, source
            try:
                if replaced:
                    _link_or_copy(target, aside)
                _retry(lambda: os.replace(source, target))  # noqa: PTH105 -- see the module
                there, contents = aside, target
            finally:
                _resume(replaced, there)
                _resume(moved, contents)
                if replaced and there == target:
                    _discard(aside)
            for file in moved:
                file.name = new

    def delete(self, name: str) -> None:
        """See `FileSystem`."""
        path = self._path(name)
        with self.lock:
            readers = self._suspend(path)
            there = path
            try:
                if readers:
                    aside = self._aside(name)
                    _retry(lambda: os.replace(path, aside))  # noqa: PTH105 -- see the module
                    there = aside
                else:
                    with suppress(FileNotFoundError):
                        _retry(lambda: os.unlink(path))  # noqa: PTH108 -- see the module
            finally:
                _resume(readers, there)

    def _path(self, name: str) -> str:
        return str(self.directory / name)

    def _aside(self, name: str) -> str:
        """A path for what is still read; what a crash leaves there the next start removes."""
        return self._path(f"{name}.{next(self._numbers)}{TEMPORARY}")

    def _suspend(self, path: str) -> Sequence[WindowsFile]:
        """Close every open file of a path, and keep it locked until `_resume`."""
        found = [each for each in self._open if each.path == path]
        for each in found:
            each.lock.acquire()
            each.suspend()
        return found


def _resume(files: Sequence[WindowsFile], path: str) -> None:
    for each in files:
        with suppress(OSError):  # whoever reads hears that it is not open
            each.resume(path)
        each.lock.release()


def _discard(path: str) -> None:
    with suppress(OSError):  # the next start does it
        _retry(lambda: os.unlink(path))  # noqa: PTH108 -- see the module


def _link_or_copy(path: str, aside: str) -> None:
    """Give the contents of a file a second name. Some disks have no links: there it is a copy."""
    try:
        os.link(path, aside)
    except OSError:
        shutil.copyfile(path, aside)


def _retry(step: Callable[[], Result]) -> Result:
    """Do what another program may be in the way of. Raises OSError when it still is later."""
    end = time.monotonic() + PATIENCE
    while True:
        try:
            return step()
        except PermissionError:
            if time.monotonic() >= end:
                raise
            time.sleep(PAUSE)
