"""The disk reserve: a placeholder file that gives up its space when the disk is full.

If the log could not be written at all, it could not even record acks, and a full disk would stay
full. The program that has filled the disk would take any space that is left free, so the reserve
shrinks only by what one write needs, and takes back what the log frees.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial

from .filesystem import File, FileSystem, write_pieces
from .space import free_space

RESERVE_FILE = "reserve"
DISK_FULL_ERRNOS = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
BLOCK = 4096


class DiskReserve:
    """The reserve of one directory, which should have `size` bytes. Thread-safe."""

    def __init__(
        self, files: FileSystem, size: int, on_use: Callable[[], None] = lambda: None
    ) -> None:
        """Take over any existing reserve. `on_use` is called whenever it gives up space."""
        self.files = files
        self.size = size
        self.held = files.list().get(RESERVE_FILE, 0)
        """The current size of the file."""
        self.allocated = False
        """Whether the file has its full size."""
        self.error: OSError | None = None
        """The disk error that last prevented the allocation or required the reserve's space."""
        self._on_use = on_use
        self._lock = threading.RLock()

    def allocate(self) -> bool:
        """Bring the file as close to `size` as possible, and return whether it has that size."""
        with self._lock:
            if not self.allocated or self.held != self.size:
                try:
                    with closing(self._open()) as file:
                        self._resize(file)
                except OSError as error:
                    self.error = error
                self.allocated = self.held >= self.size
            return self.allocated

    def _open(self) -> File:
        with suppress(FileNotFoundError, PermissionError):
            return self.files.open(RESERVE_FILE)
        self.held = 0
        return self.files.create(RESERVE_FILE)

    def _resize(self, file: File) -> None:
        # Quotas and root's own blocks make the reported free space unreliable, so search for it.
        size, step = self.size, 1 << abs(self.size - self.held).bit_length()
        while True:
            try:
                file.occupy(size)
                self.held = size
            except OSError as error:
                self.error = error
                file.resize(self.held)
            step //= 2
            if self.held == self.size or step < BLOCK:
                return
            size = min(self.held + step, self.size)

    def retry[T](self, operation: Callable[[], T], error: OSError, size: int) -> T:
        """Repeat an operation that needs about `size` bytes, if `error` means a full disk."""
        with self._lock:
            while self.held and self._is_lack_of_space(error):
                self.allocated, self.error, size = False, error, max(size, BLOCK)
                self._on_use()
                with closing(self.files.open(RESERVE_FILE)) as file:
                    file.resize(max(self.held - size, 0))
                self.held = max(self.held - size, 0)
                try:
                    return operation()
                except OSError as again:
                    error, size = again, size + BLOCK
            raise error

    def _is_lack_of_space(self, error: OSError) -> bool:
        if error.errno == errno.ENOSPC:
            return (free_space(self.files) or 0) < 2 * self.size
        return error.errno == errno.EDQUOT

    def take_back(self) -> None:
        """Occupy the space that the log has just freed, if the reserve is incomplete."""
        if not self.allocated and self.held:
            self.allocate()

    def release(self) -> None:
        """Delete the reserve file to free all its space. Raises `OSError` on failure."""
        with self._lock:
            self.allocated, self.held = False, 0
            self.files.delete(RESERVE_FILE)


class FilesWithReserve(FileSystem):
    """A `FileSystem` whose writes draw on a reserve when the disk is full."""

    def __init__(self, reserve: DiskReserve) -> None:
        self._files, self._reserve = reserve.files, reserve

    def list(self) -> dict[str, int]:
        """Return the size in bytes of each file, by name."""
        return self._files.list()

    def open(self, name: str) -> File:
        """Open an existing file for reading and writing."""
        return _FileWithReserve(self._files.open(name), self._reserve)

    def create(self, name: str) -> File:
        """Create and open an empty file, replacing any file with the same name."""
        try:
            file = self._files.create(name)
        except OSError as error:
            file = self._reserve.retry(partial(self._files.create, name), error, BLOCK)
        return _FileWithReserve(file, self._reserve)

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any file with the new name."""
        try:
            self._files.rename(old, new)
        except OSError as error:
            self._reserve.retry(partial(self._files.rename, old, new), error, BLOCK)

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""
        self._files.delete(name)
        self._reserve.take_back()


class _FileWithReserve(File):
    __slots__ = ("_file", "_reserve")

    def __init__(self, file: File, reserve: DiskReserve) -> None:
        self._file, self._reserve = file, reserve

    def read(self, offset: int, size: int) -> bytes:
        return self._file.read(offset, size)

    def write(self, offset: int, data: bytes) -> None:
        try:
            self._file.write(offset, data)
        except OSError as error:
            self._reserve.retry(partial(self._file.write, offset, data), error, len(data))

    def write_gathered(self, offset: int, pieces: Sequence[bytes]) -> int:
        try:
            write_pieces(self._file, offset, pieces)
        except OSError as error:
            write = partial(write_pieces, self._file, offset, pieces)
            self._reserve.retry(write, error, sum(map(len, pieces)))
        return sum(map(len, pieces))

    def sync(self) -> None:
        self._file.sync()

    def resize(self, size: int) -> None:
        try:
            self._file.resize(size)
        except OSError as error:
            self._reserve.retry(partial(self._file.resize, size), error, BLOCK)
        self._reserve.take_back()

    def close(self) -> None:
        self._file.close()
