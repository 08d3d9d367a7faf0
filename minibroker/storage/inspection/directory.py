"""Access to a data directory on disk for the offline inspection commands."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path

from ...errors import LogError
from ..journal.checkpoint import is_checkpoint
from ..segments.filesystem import DiskFile, DiskFileSystem, copy_file
from ..segments.lock import LOCK_FILE, DirectoryLock, lock_read_only
from ..segments.ownership import adopt_folder, no_follow_flag
from ..segments.segment import is_segment
from ..segments.windows import disk_file_system

REPORT_FILE = "report.txt"


class NotALog(LogError):
    """The path is not a directory, or the directory contains no log."""


@contextmanager
def open_directory(path: str) -> Iterator[DiskFileSystem]:
    """Lock an existing data directory and yield its file system.

    The only file that this may create is the lock file, and only in a directory that contains a
    log.

    Raises:
        NotALog: The path is not a data directory.
        LogLocked: A process has the directory open. The message includes its ID.
        OSError: The directory cannot be read.
    """
    directory = Path(path)
    if not directory.is_dir():
        raise NotALog(f"{path} {'is not a directory' if directory.exists() else 'does not exist'}")
    names = [entry.name for entry in directory.iterdir() if entry.is_file()]
    if not any(name == LOCK_FILE or is_segment(name) or is_checkpoint(name) for name in names):
        raise NotALog(f"{path} is not a data directory: it contains no segments or checkpoints")
    try:
        lock = DirectoryLock(directory)
    except OSError as error:
        if error.errno != errno.EROFS:
            raise
        with lock_read_only(directory):
            yield _ReadOnlyFiles(directory)
        return
    with lock:
        yield disk_file_system(directory)


class _ReadOnlyFiles(DiskFileSystem):
    """The files of a directory on a read-only file system, such as a mounted backup."""

    def open(self, name: str) -> DiskFile:
        """Open an existing file for reading."""
        return DiskFile(
            os.open(self._path(name), os.O_RDONLY | no_follow_flag(self.directory)), name
        )


class DiskArchive:
    """A subdirectory of the data directory that preserves the files that a repair removes.

    It is created on first use. Files are hard-linked if the file system supports it, which takes no
    time or space, and copied otherwise.
    """

    def __init__(self, directory: str, now: datetime) -> None:
        self._parent = Path(directory)
        self._stem = f"removed-{now:%Y%m%dT%H%M%SZ}"
        self._path: Path | None = None

    @property
    def name(self) -> str:
        """The path of the archive, which may not exist yet."""
        return str(self._path or self._parent / self._stem)

    def _ensure_directory(self) -> Path:
        number = 1
        while self._path is None:
            path = self._parent / (self._stem if number == 1 else f"{self._stem}-{number}")
            with suppress(FileExistsError):
                path.mkdir(mode=0o700)
                adopt_folder(path, self._parent)
                self._path = path
            number += 1
        return self._path

    def add_files(self, names: list[str]) -> None:
        """Link or copy the named files into the archive. Raises `OSError` on failure."""
        path, files = self._ensure_directory(), disk_file_system(self._parent)
        sizes = files.list()
        for name in names:
            try:
                (path / name).hardlink_to(self._parent / name)
            except OSError:
                with closing(files.open(name)) as file:
                    copy_file(file, disk_file_system(path), name, sizes[name])

    def write_report(self, text: str) -> None:
        """Write and sync the repair report, after which the whole archive is on disk.

        Raises:
            OSError: The report cannot be written.
        """
        with closing(disk_file_system(self._ensure_directory()).create(REPORT_FILE)) as file:
            file.write(0, text.encode())
            file.sync()
