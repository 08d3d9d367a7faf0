"""What a broker in memory has left after it was killed: the log decides, and nothing else.

Its snapshot is put into another broker, whose log lies in memory. That one is closed and opened
again, and what it has then is the new snapshot.
"""

from __future__ import annotations

from ...broker.broker import Broker
from ...clock import ManualClock
from ...model.exchanges import DelayedExchange
from ...model.message import Message, copied
from ...model.queues import QuorumQueue
from ...model.vhost import VHost
from ..watching.messages import ready_entries
from .from_broker import take
from .images import Snapshot
from .to_broker import apply, fill

SEGMENT = 256 << 10
"""Bytes of one file of the log: small, because each is made in full."""


def after_restart(snapshot: Snapshot) -> Snapshot:
    """What a log keeps of a snapshot. Its messages are the same objects, so their trails go on."""
    files = MemoryFiles()
    originals: dict[Message, Message] = {}

    def opened(data: MemoryFiles | None) -> Broker:
        clock = ManualClock(snapshot.time)
        return Broker(clock=clock, profile=snapshot.profile, data=data, segment_size=SEGMENT)

    def for_the_log(message: Message) -> Message:
        copy = copied(message)  # the log notes its position in it
        originals[copy] = message
        return copy

    # First what was unacked comes back, and may be dead-lettered: a log wants each queue in order.
    with opened(None) as broker:
        apply(broker, snapshot)
        at_rest = take(broker, for_the_log)
    with opened(files) as broker, broker.model.guard:
        broker.delete_vhost("/")  # a record: without one, closing would write no checkpoint
        fill(broker.model, at_rest, {})
        for vhost in broker.vhosts.values():
            _write_messages(vhost, originals)
    by_position = {copy.position: message for copy, message in originals.items()}
    with opened(files) as broker:
        return take(broker, lambda each: by_position.get(each.position) or copied(each))


def _write_messages(vhost: VHost, originals: dict[Message, Message]) -> None:
    """Offer the log every message. All else is in the checkpoint that closing writes."""
    for exchange in vhost.exchanges.values():
        if isinstance(exchange, DelayedExchange) and exchange.place is not None:
            for due, arrival, message in sorted(exchange.all_held(), key=lambda held: held[1]):
                exchange.place.held(message, arrival, due)
    for queue in vhost.queues.values():
        if queue.place is None:
            continue
        retries = queue.delayed if isinstance(queue, QuorumQueue) else ()
        for entry in sorted([*ready_entries(queue), *retries], key=lambda each: each.seq):
            message = entry.message
            queue.place.entered(entry)
            originals[entry.message] = originals[message]  # the log may have made a copy


class MemoryFile:
    """One file. Opening it again gives the same object."""

    def __init__(self) -> None:
        self.data = bytearray()

    def read(self, offset: int, size: int) -> bytes:
        """What is there."""
        return bytes(self.data[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        """Write all of it, also behind the end."""
        self.resize(max(offset, len(self.data)))
        self.data[offset : offset + len(data)] = data

    def resize(self, size: int) -> None:
        """Cut the file, or fill it up with zeros."""
        self.data[size:] = bytes(max(size - len(self.data), 0))

    def sync(self) -> None:
        """Nothing: there is no disk."""

    def close(self) -> None:
        """Nothing: the bytes stay."""


class MemoryFiles:
    """A `FileSystem` for a log that lies in memory."""

    def __init__(self) -> None:
        self._files: dict[str, MemoryFile] = {}

    def list(self) -> dict[str, int]:
        """The files, with their sizes."""
        return {name: len(file.data) for name, file in self._files.items()}

    def open(self, name: str) -> MemoryFile:
        """A file that is there. Raises FileNotFoundError."""
        if name not in self._files:
            raise FileNotFoundError(name)
        return self._files[name]

    def create(self, name: str) -> MemoryFile:
        """An empty file, in place of one with this name."""
        file = self._files[name] = MemoryFile()
        return file

    def rename(self, old: str, new: str) -> None:
        """Give a file another name, in place of one with that name."""
        self._files[new] = self._files.pop(old)

    def delete(self, name: str) -> None:
        """Remove a file, if it is there."""
        self._files.pop(name, None)
