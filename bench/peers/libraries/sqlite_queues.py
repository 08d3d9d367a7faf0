"""Third-party persistent queues for a single process, all based on SQLite, with default settings.

Each has two loops: one that puts, and one that puts, gets and acks. `diskcache` and `litequeue` do
not fsync on a put (`synchronous` is NORMAL); `persist-queue` does (FULL).
"""

from __future__ import annotations

import os
import shutil
from abc import ABC, abstractmethod
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar

import diskcache  # type: ignore[import-untyped]  # no type hints
import litequeue  # type: ignore[import-untyped]  # no type hints
import persistqueue

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["BODY", "BareFile", "DiskCache", "DiskQueue", "LiteQueue", "Peer", "PersistQueue"]

BODY = bytes(range(100))
TEXT = "x" * len(BODY)


class DiskQueue(ABC):
    """A third-party queue in its own subdirectory."""

    name: ClassVar[str]
    takes: ClassVar[str]
    """The library's names for the put, get and ack operations, for the table."""

    def __init__(self, below: Path) -> None:
        self._below = below
        self._numbers = count(1)
        self._directory: Path | None = None
        self._queue: Any = None

    def renew(self) -> None:
        """Start over with a new queue, because most peers retain acked items and slow down."""
        self.close()
        self._directory = self._below / f"{type(self).__name__}-{next(self._numbers)}"
        self._directory.mkdir()
        self._queue = self._open(str(self._directory))

    def close(self) -> None:
        """Close the queue, and delete its files."""
        if self._directory is not None:
            self._close()
            shutil.rmtree(self._directory)
            self._directory = None

    def _close(self) -> None:
        self._queue.close()

    @abstractmethod
    def _open(self, directory: str) -> Any: ...


class Peer(DiskQueue):
    """A queue that is measured with a fixed body."""

    @abstractmethod
    def put(self, number: int) -> None:
        """Put `number` messages."""

    @abstractmethod
    def put_take_settle(self, number: int) -> None:
        """Put, get and ack a message, `number` times."""


class DiskCache(Peer):
    """`diskcache.Deque`, which has no acks: a popped item is deleted immediately."""

    name = "diskcache"
    takes = "append, popleft"

    def _open(self, directory: str) -> Any:
        return diskcache.Deque(directory=directory)

    def _close(self) -> None:
        self._queue.cache.close()

    def put(self, number: int) -> None:
        """Put `number` messages."""
        append = self._queue.append
        for _ in range(number):
            append(BODY)

    def put_take_settle(self, number: int) -> None:
        """Put and pop a message, `number` times."""
        append, take = self._queue.append, self._queue.popleft
        for _ in range(number):
            append(BODY)
            take()


class PersistQueue(Peer):
    """`persistqueue.SQLiteAckQueue`."""

    name = "persist-queue"
    takes = "put, get, ack"

    def _open(self, directory: str) -> Any:
        return persistqueue.SQLiteAckQueue(directory)

    def put(self, number: int) -> None:
        """Put `number` messages."""
        put = self._queue.put
        for _ in range(number):
            put(BODY)

    def put_take_settle(self, number: int) -> None:
        """Put, get and ack a message, `number` times."""
        put, take, ack = self._queue.put, self._queue.get, self._queue.ack
        for _ in range(number):
            put(BODY)
            ack(take())


class LiteQueue(Peer):
    """`litequeue.LiteQueue`, which stores strings."""

    name = "litequeue"
    takes = "put, pop, done"

    def _open(self, directory: str) -> Any:
        return litequeue.LiteQueue(f"{directory}/queue.db")

    def put(self, number: int) -> None:
        """Put `number` messages."""
        put = self._queue.put
        for _ in range(number):
            put(TEXT)

    def put_take_settle(self, number: int) -> None:
        """Put, pop and mark a message as done, `number` times."""
        put, take, done = self._queue.put, self._queue.pop, self._queue.done
        for _ in range(number):
            put(TEXT)
            message = take()
            done(message.message_id, claim_id=message.claim_id)


class BareFile:
    """The baseline for a durable write: `write` and `fdatasync` on a growing file."""

    name = "write, fdatasync"

    def __init__(self, below: Path, size: int) -> None:
        """Prepare for writes of `size` bytes each."""
        self._path = below / "bare"
        self._data = b"y" * size
        self._file = -1

    def renew(self) -> None:
        """Start over with an empty file."""
        self.close()
        self._file = os.open(self._path, os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o600)

    def close(self) -> None:
        """Close the file."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def put(self, number: int) -> None:
        """Write and sync `number` times."""
        write, sync, file, data = os.write, os.fdatasync, self._file, self._data
        for _ in range(number):
            write(file, data)
            sync(file)
