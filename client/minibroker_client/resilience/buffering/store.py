"""The store for a connection's unconfirmed messages: in memory and, for an outbox, also on disk."""

from __future__ import annotations

import os
import weakref
from functools import partial
from itertools import count

from ...lifecycle.topology import Topology
from ...settings.paths import absolute_path
from ...transport.shared_brokers import NamedBrokers, Release
from .spool import KeptMessage, Spool

spools: NamedBrokers[Spool] = NamedBrokers()
"""Those that are open, by their directories."""


class MessageStore:
    """Messages by keys that rise in the order of publishing. One thread at a time.

    With a directory it takes over the messages there that belong to no connection. `fsync` is as
    for `file://`. `OperationalError` when the directory cannot be opened, or is open in another
    process.
    """

    def __init__(self, directory: str | None = None, fsync: str = "always") -> None:
        self.lasting = directory is not None
        """Whether it outlives the process, and so owns a message until a queue has it."""
        self.size = 0
        """Bytes of all bodies."""
        self.taken_over: set[int] = set()
        """Keys of the messages that an earlier process or connection has published."""
        self._kept: dict[int, KeptMessage] = {}
        self._keys = count(1)
        self._declared: set[str] = set()
        """What this connection has declared, as the spool calls it."""
        self._changes = -1
        """`Topology.changes` when that was saved."""
        self._spool: Spool | None = None
        if directory is not None:
            directory = absolute_path(os.fspath(directory))
            opened = partial(Spool, directory, fsync)
            self._spool, release = spools.acquire(os.path.realpath(directory), opened)
            # Also when the connection is forgotten instead of closed.
            self._release = weakref.finalize(self, _leave, self._spool, self._kept, release)
            self._release.atexit = False
            self.take_over()

    def __len__(self) -> int:
        return len(self._kept)

    def add(self, kept: KeptMessage) -> int:
        """Keep a message and return its key. In an outbox it is written when this returns.

        Raises `BufferFull` when the disk has no room for it, and `OperationalError`.
        """
        key = next(self._keys) if self._spool is None else self._spool.add(kept)
        self._kept[key] = kept
        self.size += len(kept.body)
        return key

    def done(self, key: int) -> None:
        """Delete a message. One that is not there is ignored."""
        if self._spool is not None and key in self._kept:
            self.taken_over.discard(key)
            self._spool.settle(key)
        kept = self._kept.pop(key, None)
        if kept is not None:
            self.size -= len(kept.body)

    def get(self, key: int) -> KeptMessage | None:
        """A message by its key; None when it is done."""
        return self._kept.get(key)

    def pending(self) -> list[tuple[int, KeptMessage]]:
        """All keys and messages, in order."""
        return sorted(self._kept.items())

    def take_over(self) -> None:
        """Take what an earlier process, or a connection that was closed, has left in the outbox."""
        if self._spool is not None:
            free = self._spool.take_free()
            self.taken_over |= free.keys()
            self._kept |= free
            self.size += sum(len(kept.body) for kept in free.values())

    def save_topology(self, topology: Topology) -> None:
        """Write to the outbox what is declared at present, for the messages that come now."""
        changes = topology.changes
        if self._spool is not None and changes != self._changes:
            self._spool.save_topology(topology, self._declared, self._changes)
            self._changes = changes

    def earlier_topology(self) -> Topology:
        """What has to be declared for the messages that were taken over."""
        return Topology() if self._spool is None else self._spool.topology()

    def close(self) -> None:
        """Let go of the directory, which the last one closes; what is kept stays there."""
        if self._spool is not None:
            self._release()


def _leave(spool: Spool, kept: dict[int, KeptMessage], release: Release) -> None:
    """A connection does not need its spool any more, and has left these messages."""
    if spool.process == os.getpid():  # else it is that of the parent process
        with spool.lock:
            spool.free |= kept
            kept.clear()
        release()
