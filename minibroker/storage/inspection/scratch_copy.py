"""A private copy of a data directory, on which a broker can run without changing the original.

Only the newest segment is copied at once, because a broker never writes to the other files. They
stay readable through open descriptors, even if an application starts and compacts the log.
"""

from __future__ import annotations

from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock
from typing import IO

from ..journal.checkpoint import is_checkpoint
from ..segments.filesystem import CHUNK_SIZE, File, FileSystem
from ..segments.lock import lock_read_only
from ..segments.segment import is_segment
from ..segments.windows import disk_file_system


class ScratchCopy(FileSystem):
    """A `FileSystem` that starts with a closed directory's log, and whose changes are discarded.

    The directory's lock is only tested, so that an application can start while the copy is in use.

    Raises:
        LogLocked: A process has the directory open.
        OSError: The directory cannot be read.
    """

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        """Take the copy, whose files are open until `cleanup` is closed."""
        self._directory, self._cleanup = directory, cleanup
        files = disk_file_system(directory)
        while True:  # until no application has written in the meantime
            directory.stat()  # raises if it has been deleted
            with lock_read_only(directory):  # An application that starts in this moment fails.
                pass
            with suppress(FileNotFoundError):
                self._versions = _versions(directory)
                self._files = {
                    name: _ScratchFile(
                        cleanup, size, cleanup.enter_context(closing(files.open(name)))
                    )
                    for name, (size, _) in self._versions.items()
                }
                if newest := max(filter(is_segment, self._files), default=None):
                    self._files[newest].detach()
                if self.is_current():
                    return

    def is_current(self) -> bool:
        """Return whether the original has not changed since the copy was taken."""
        with suppress(FileNotFoundError):
            return _versions(self._directory) == self._versions
        return False

    def list(self) -> dict[str, int]:
        """Return the size in bytes of each file, by name."""
        return {name: file.size for name, file in self._files.copy().items()}

    def open(self, name: str) -> File:
        """Return an existing file."""
        if name not in self._files:
            raise FileNotFoundError(name)
        return self._files[name]

    def create(self, name: str) -> File:
        """Create an empty file, replacing any file with the same name."""
        file = self._files[name] = _ScratchFile(self._cleanup, 0, None)
        return file

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing any file with the new name."""
        self._files[new] = self._files.pop(old)

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""
        self._files.pop(name, None)


def _versions(directory: Path) -> dict[str, tuple[int, int]]:
    """Return the size and the modification time of each file of the log."""
    paths = [
        each for each in directory.iterdir() if is_segment(each.name) or is_checkpoint(each.name)
    ]
    return {each.name: ((found := each.stat()).st_size, found.st_mtime_ns) for each in paths}


class _ScratchFile(File):
    """A `File` that reads its original until the first change, and then a temporary file."""

    def __init__(self, cleanup: ExitStack, size: int, original: File | None) -> None:
        self.size, self._original, self._cleanup = size, original, cleanup
        self._own: IO[bytes] | None = None
        self._lock = Lock()

    def detach(self) -> IO[bytes]:
        """Return the temporary file, after filling it if necessary."""
        if self._own is None:
            own = self._cleanup.enter_context(TemporaryFile())  # noqa: SIM115 -- closed by `cleanup`
            for offset in range(0, self.size, CHUNK_SIZE):
                own.write(self.read(offset, CHUNK_SIZE))
            self._own = own
        return self._own

    def read(self, offset: int, size: int) -> bytes:
        if self._own is None:
            return b"" if self._original is None else self._original.read(offset, size)
        with self._lock:
            self._own.seek(offset)
            return self._own.read(size)

    def write(self, offset: int, data: bytes) -> None:
        own = self.detach()
        with self._lock:
            own.seek(offset)
            own.write(data)
            self.size = max(self.size, offset + len(data))

    def resize(self, size: int) -> None:
        own = self.detach()
        with self._lock:
            self.size = own.truncate(size)

    def sync(self) -> None:
        pass

    def close(self) -> None:
        pass
