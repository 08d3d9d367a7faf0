"""The files through which the processes that share a data directory find each other."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from ..errors import LogLocked
from ..storage.segments.lock import DirectoryLock
from ..storage.segments.ownership import adopt_directory_owner
from ..storage.segments.windows import retry_on_windows

LOCK_FILE = "shared.lock"
SOCKET_FILE = "shared.sock"
PORT_FILE = "shared.port"
"""Contains the loopback TCP port that is used where a Unix socket cannot be created."""
PORT_PREFIX = "shared.port-"
"""On a full disk, an empty file has the port in its name instead, after this prefix."""
PROOF_PREFIX = "shared.proof-"
"""The prefix of the short-lived files with which clients prove their write access."""
LOG_FILE = "shared.log"
"""The warnings and errors of the broker process. It is created by the first one."""


class ServingLock(DirectoryLock):
    """The lock that a process holds while it serves a data directory, or prepares to.

    It is separate from the broker's own lock, so that a client can distinguish a broker that is
    starting or stopping from one that does not accept clients.

    Args:
        directory: The data directory.

    Raises:
        LogLocked: The lock is held by another process.
        OSError: The lock file cannot be opened.
    """

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        self._directory = os.path.realpath(directory)
        self._renewed: DirectoryLock | None = None
        super().__init__(directory, LOCK_FILE)
        _held_here[self._directory] = self

    def release(self) -> None:
        """Release the lock. Releasing it again has no effect."""
        if _held_here.get(self._directory) is self:
            del _held_here[self._directory]
        if self._renewed is not None:
            self._renewed.release()
        super().release()


_held_here: dict[str, ServingLock] = {}


def renew_serving_lock(directory: Path) -> None:
    """Extend this process's serving lock to a new lock file. Raises `LogLocked` or `OSError`."""
    lock = _held_here.get(os.path.realpath(directory))
    if lock is not None:
        previous, lock._renewed = lock._renewed, DirectoryLock(directory, LOCK_FILE)
        if previous is not None:
            previous.release()


def is_served_here(directory: Path) -> bool:
    """Return whether this process holds the serving lock."""
    return os.path.realpath(directory) in _held_here


def is_served(directory: Path) -> bool:
    """Return whether a process holds the serving lock. Raises `OSError` without write access."""
    try:
        DirectoryLock(directory, LOCK_FILE).release()
    except LogLocked:
        return True
    return False


def read_port(directory: Path) -> int | None:
    """Return the TCP port that is published in a directory, if any."""
    port = b""
    with suppress(FileNotFoundError):
        port = retry_on_windows((directory / PORT_FILE).read_bytes)  # it may be half deleted
    for path in () if port else directory.glob(f"{PORT_PREFIX}*"):
        port = os.fsencode(path.name.removeprefix(PORT_PREFIX))
    return int(port) if port.isdigit() and int(port) <= 0xFFFF else None


def create_file(path: Path, mode: int, content: bytes = b"") -> None:
    """Create a new file in a data directory, ignoring the umask and not following a link."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        try:
            with suppress(AttributeError, OSError):  # on Windows, or on FAT
                os.fchmod(descriptor, mode)
            adopt_directory_owner(descriptor, path.parent)
            if content:
                os.write(descriptor, content)
        finally:
            os.close(descriptor)
    except OSError:
        remove_file(path)
        raise


def remove_file(path: Path) -> None:
    """Delete a file if possible."""
    with suppress(OSError):
        retry_on_windows(path.unlink)  # waiting clients keep reading the port file


def remove_endpoints(directory: Path) -> None:
    """Delete the socket, port and proof files. The caller must hold the serving lock."""
    others = *directory.glob(f"{PORT_PREFIX}*"), *directory.glob(f"{PROOF_PREFIX}*")
    for path in (directory / SOCKET_FILE, directory / PORT_FILE, *others):
        remove_file(path)
