"""File access for one directory, through a small interface that tests can make fail.

All names are plain file names within that directory.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol, cast

from ...common.userfiles import absolute_path
from .ownership import adopt_directory_owner, no_follow_flag

try:
    import fcntl
except ImportError:  # pragma: no cover -- Windows
    fcntl = None  # type: ignore[assignment]  # only used if it has `F_FULLFSYNC`

CHUNK_SIZE = 1 << 20
"""The number of bytes copied or written at a time for a large file."""
MAX_PIECES = 1024
"""Maximum number of buffers in one `pwritev` call: `IOV_MAX` on Linux, macOS and the BSDs."""
TEMP_SUFFIX = ".tmp"
"""The suffix of files that are still being written. Such a file is ignored until it is renamed."""
is_temporary = re.compile(r"([0-9]+\.(segment|checkpoint)|reserve)(\.tmp|\.[0-9]+)*\.tmp").fullmatch
"""Matches the names of the log's own temporary files, but not other programs' `.tmp` files."""
OPEN_FLAGS = os.O_RDWR | getattr(os, "O_CLOEXEC", 0) | getattr(os, "O_BINARY", 0)
_UNSUPPORTED = frozenset(
    {errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.ENOTTY, errno.EOPNOTSUPP}
)
"""The error numbers with which file systems reject an operation that they do not implement."""
_FULL_FSYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
"""The macOS command that also flushes the drive's write cache, which `fsync` does not do there."""


class File(Protocol):
    """An open file. Offsets and sizes are in bytes. Every method may raise `OSError`."""

    __slots__ = ()

    def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`. The result is shorter only at the end of the file."""
        ...

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`. After an error, an unknown part of it has
        been written.
        """
        ...

    def sync(self) -> None:
        """Flush all written data to disk. After an error, the file's contents cannot be trusted."""
        ...

    def resize(self, size: int) -> None:
        """Truncate the file, or extend it with zeros, to `size` bytes."""
        ...

    def close(self) -> None:
        """Close the file. Closing it again has no effect."""
        ...

    def write_gathered(self, offset: int, pieces: Sequence[bytes]) -> int:
        """Write the start of `pieces` at `offset`, and return the number of bytes written.

        By default nothing is written, so `write_pieces` writes each piece separately.
        """
        return 0

    def occupy(self, size: int) -> None:
        """Resize the file so that it takes up `size` bytes of the disk, with any content.

        The default is `resize`, which may leave the file sparse.
        """
        self.resize(size)


class FileSystem(Protocol):
    """The files of one directory. Every method may raise `OSError`.

    The directory changes made by `create`, `rename` and `delete` are on disk when they return.
    """

    def list(self) -> dict[str, int]:
        """Return the size in bytes of each file, by name."""
        ...

    def open(self, name: str) -> File:
        """Open an existing file for reading and writing."""
        ...

    def create(self, name: str) -> File:
        """Create and open an empty file, replacing any file with the same name."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any file with the new name."""
        ...

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""
        ...

    def free(self) -> int | None:
        """Return the free disk space in bytes, or `None` if it is unknown, as by default."""
        return None

    def verify(self) -> None:
        """Raise `OSError` if the directory has been deleted or replaced; by default, never."""
        return


_DEFAULTS: dict[str, Callable[..., object]] = {
    each.__name__: each
    for each in (File.write_gathered, File.occupy, FileSystem.free, FileSystem.verify)
}


class WithDefaults:
    """A file system that was passed to `Broker`, or one of its files, with all optional methods.

    Such an object need not inherit from `FileSystem` or `File`.
    """

    def __init__(self, wrapped: FileSystem | File) -> None:
        self._wrapped: Any = wrapped

    def __getattr__(self, name: str) -> Any:
        if name in _DEFAULTS and not hasattr(self._wrapped, name):
            return partial(_DEFAULTS[name], self._wrapped)
        return getattr(self._wrapped, name)

    def open(self, name: str) -> File:
        """Open an existing file for reading and writing."""
        return cast("File", WithDefaults(self._wrapped.open(name)))

    def create(self, name: str) -> File:
        """Create and open an empty file, replacing any file with the same name."""
        return cast("File", WithDefaults(self._wrapped.create(name)))


def write_pieces(file: File, offset: int, pieces: Sequence[bytes]) -> None:
    """Write byte strings one after the other at `offset`, without joining them."""
    written = offset + file.write_gathered(offset, pieces)
    for piece in pieces:
        if offset + len(piece) > written:
            file.write(offset, piece)
        offset += len(piece)


class DiskFile(File):
    """A `File` that is backed by an operating system file descriptor."""

    __slots__ = ("_descriptor", "name")

    def __init__(self, descriptor: int, name: str) -> None:
        self._descriptor = descriptor
        self.name = name

    def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`. The result is shorter only at the end of the file."""
        parts: list[bytes] = []
        while size > 0:
            part = os.pread(self._descriptor, min(size, 1 << 30), offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`."""
        written = os.pwrite(self._descriptor, data, offset)
        while written < len(data):
            rest = memoryview(data)[written:]
            written += os.pwrite(self._descriptor, rest, offset + written)

    def write_gathered(self, offset: int, pieces: Sequence[bytes]) -> int:
        """Write the start of `pieces` at `offset` in one system call. Returns the bytes written."""
        if not hasattr(os, "pwritev"):
            return 0
        return os.pwritev(self._descriptor, pieces[:MAX_PIECES], offset)

    def sync(self) -> None:
        """Flush all written data to disk."""
        _sync_data(self._descriptor)

    def resize(self, size: int) -> None:
        """Truncate the file, or extend it with zeros, to `size` bytes."""
        current = os.fstat(self._descriptor).st_size
        if size < current or (size > current and not _preallocate(self._descriptor, current, size)):
            os.ftruncate(self._descriptor, size)

    def occupy(self, size: int) -> None:
        """Resize the file so that it takes up `size` bytes of the disk, with any content."""
        current = os.fstat(self._descriptor).st_size
        if size < current:
            os.ftruncate(self._descriptor, size)
        elif size and not _preallocate(self._descriptor, 0, size):
            filler = os.urandom(min(size - current, CHUNK_SIZE // 8))  # ZFS does not store zeros.
            for offset in range(current, size, len(filler) or 1):
                self.write(offset, filler[: size - offset])

    def close(self) -> None:
        """Close the file. Closing it again has no effect."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


class DiskFileSystem(FileSystem):
    """A `FileSystem` for a directory on disk. The directory is created if it does not exist."""

    def __init__(self, directory: str | bytes | os.PathLike[str]) -> None:
        self.directory = absolute_path(directory)
        self._descriptor: int | None = None
        """The open directory, if file names are resolved in it instead of at its path."""
        made = [each for each in (self.directory, *self.directory.parents) if not each.exists()]
        self.directory.mkdir(parents=True, exist_ok=True)
        for each in made:
            with suppress(PermissionError):  # The parent may be traversable but not readable.
                sync_directory(each.parent)

    def list(self) -> dict[str, int]:
        """Return the size in bytes of each file, by name."""
        sizes: dict[str, int] = {}
        with os.scandir(self.directory) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # Another process has deleted the file.
                    if entry.is_file():
                        # Not `entry.stat()`: NTFS updates the size in a directory entry lazily.
                        sizes[entry.name] = Path(entry).stat().st_size
        return sizes

    def free(self) -> int | None:
        """Return the free disk space in bytes, or `None` if the system does not report it.

        Raises:
            OSError: The file system cannot be queried.
        """
        found = os.statvfs(self.directory)
        return found.f_bavail * found.f_frsize if found.f_blocks else None

    def open(self, name: str) -> DiskFile:
        """Open an existing file for reading and writing."""
        flags = OPEN_FLAGS | no_follow_flag(self.directory)
        return DiskFile(os.open(self._path(name), flags, dir_fd=self._descriptor), name)

    def create(self, name: str) -> DiskFile:
        """Create and open an empty file, replacing any file with the same name."""
        # Delete instead of truncating: no part of a file may be reused after a failed fsync.
        with suppress(FileNotFoundError):
            os.unlink(self._path(name), dir_fd=self._descriptor)
        flags = OPEN_FLAGS | os.O_CREAT | os.O_EXCL
        descriptor = os.open(self._path(name), flags, 0o600, dir_fd=self._descriptor)
        file = DiskFile(descriptor, name)
        try:
            adopt_directory_owner(descriptor, self.directory)
            sync_directory(self.directory)
        except BaseException:
            file.close()
            raise
        return file

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any file with the new name."""
        at = self._descriptor
        os.replace(self._path(old), self._path(new), src_dir_fd=at, dst_dir_fd=at)
        sync_directory(self.directory)

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""
        with suppress(FileNotFoundError):
            os.unlink(self._path(name), dir_fd=self._descriptor)
            sync_directory(self.directory)

    def _path(self, name: str) -> str:
        return str(self.directory / name) if self._descriptor is None else name


def copy_file(source: File, files: FileSystem, name: str, size: int) -> None:
    """Copy the first `size` bytes of `source` to a new file and sync it. Raises `OSError` on
    failure.
    """
    with closing(files.create(name)) as target:
        for offset in range(0, size, CHUNK_SIZE):
            target.write(offset, source.read(offset, min(CHUNK_SIZE, size - offset)))
        target.sync()


def sync_directory(directory: Path) -> None:
    """Flush a directory's entries to disk. Raises `OSError` on failure."""
    if os.name == "nt":  # pragma: no cover -- Windows
        return  # Windows cannot open a directory, and it journals directory changes.
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        if not _flush_drive(descriptor):
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _sync_data(descriptor: int) -> None:
    if not _flush_drive(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def _flush_drive(descriptor: int) -> bool:
    """Sync a file with `F_FULLFSYNC`. Return `False` if that is not supported, as on SMB."""
    if _FULL_FSYNC is None:
        return False
    assert fcntl is not None
    try:
        fcntl.fcntl(descriptor, _FULL_FSYNC)
    except OSError as error:
        # After an I/O error, a second sync could succeed although the data is lost.
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def _preallocate(descriptor: int, start: int, end: int) -> bool:
    """Allocate disk space for a range of a file. Return `False` if that is not supported.

    Preallocation makes fdatasync 1.3 times as fast as appending does (on ext4). It also detects a
    full disk before any data is written.
    """
    if not hasattr(os, "posix_fallocate"):
        return False
    try:
        os.posix_fallocate(descriptor, start, end - start)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True
