"""Computes the state of an in-memory broker after a kill, by using the real storage engine.

The broker's snapshot is loaded into a second broker whose data directory is simulated in memory.
That broker is closed and reopened, and its recovered state becomes the new snapshot.
"""

from __future__ import annotations

from pathlib import Path

from ..broker.broker import Broker
from ..clock import ManualClock
from ..model.exchanges import DelayedExchange
from ..model.message import Message, copy_message
from ..model.queues import QuorumQueue
from ..model.queues.listing import ready_entries
from ..model.vhost import VHost
from ..storage.segments.filesystem import File, FileSystem
from .from_broker import take
from .images import Snapshot
from .to_broker import apply, fill

SEGMENT_SIZE = 256 << 10
"""The segment size in bytes. It is small because each segment is allocated in full."""


def after_restart(snapshot: Snapshot) -> Snapshot:
    """Return the part of a snapshot that would survive a restart with a data directory.

    The result refers to the same message objects, so their trails continue.
    """
    files = MemoryFiles()
    by_position = write_log(snapshot, files)
    with _opened(snapshot, files) as broker:
        return take(broker, lambda each: by_position.get(each.position) or copy_message(each))


def _opened(snapshot: Snapshot, data: MemoryFiles | Path | None) -> Broker:
    clock = ManualClock(snapshot.time)
    return Broker(clock=clock, profile=snapshot.profile, data=data, segment_size=SEGMENT_SIZE)


def write_log(snapshot: Snapshot, files: MemoryFiles | Path) -> dict[int, Message]:
    """Write a snapshot to a new data directory, and return its messages by their log position."""
    originals: dict[Message, Message] = {}

    def for_the_log(message: Message) -> Message:
        copy = copy_message(message)  # storage writes its position into the message
        originals[copy] = message
        return copy

    # Requeue unacked messages first, which may dead-letter some. Storage requires each queue's
    # entries in order.
    with _opened(snapshot, None) as broker:
        apply(broker, snapshot)
        at_rest = take(broker, for_the_log)
    with _opened(snapshot, files) as broker, broker._model.lock:
        broker.delete_vhost("/")  # without a journal record, closing would write no checkpoint
        fill(broker._model, at_rest, {})
        for vhost in broker.vhosts.values():
            _write_messages(vhost, originals)
    return {copy.position: message for copy, message in originals.items()}


def _write_messages(vhost: VHost, originals: dict[Message, Message]) -> None:
    """Pass every message to storage. All other state goes into the checkpoint written on close."""
    for exchange in vhost.exchanges.values():
        if isinstance(exchange, DelayedExchange) and exchange.store is not None:
            for due, arrival, message in sorted(exchange.all_held(), key=lambda held: held[1]):
                exchange.store.on_held(message, arrival, due)
    for queue in vhost.queues.values():
        if queue.store is None:
            continue
        withheld = queue.withheld_entries() if isinstance(queue, QuorumQueue) else ()
        for entry in sorted([*ready_entries(queue), *withheld], key=lambda each: each.seq):
            message = entry.message
            queue.store.on_enqueue(entry)
            originals[entry.message] = originals[message]  # storage may have made a copy


class MemoryFile(File):
    """An in-memory file. Reopening it returns the same object."""

    def __init__(self) -> None:
        self.data = bytearray()

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`."""
        return bytes(self.data[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data` at `offset`, extending the file if necessary."""
        self.resize(max(offset, len(self.data)))
        self.data[offset : offset + len(data)] = data

    def resize(self, size: int) -> None:
        """Truncate the file or pad it with zeros."""
        self.data[size:] = bytes(max(size - len(self.data), 0))

    def sync(self) -> None:
        """Do nothing, because there is no disk."""

    def close(self) -> None:
        """Do nothing; the contents stay available."""


class MemoryFiles(FileSystem):
    """An in-memory `FileSystem`."""

    def __init__(self) -> None:
        self._files: dict[str, MemoryFile] = {}

    def list(self) -> dict[str, int]:
        """Return the size of each file, by name."""
        return {name: len(file.data) for name, file in self._files.items()}

    def open(self, name: str) -> MemoryFile:
        """Open an existing file, or raise FileNotFoundError."""
        if name not in self._files:
            raise FileNotFoundError(name)
        return self._files[name]

    def create(self, name: str) -> MemoryFile:
        """Create an empty file, replacing any file with the same name."""
        file = self._files[name] = MemoryFile()
        return file

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing any file with the new name."""
        self._files[new] = self._files.pop(old)

    def delete(self, name: str) -> None:
        """Delete a file if it exists."""
        self._files.pop(name, None)
