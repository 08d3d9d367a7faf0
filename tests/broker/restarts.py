"""A broker with a data directory that tests can restart, either cleanly or after a
simulated crash.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from faulty import FaultyFiles
from minibroker import Broker, ManualClock, Properties
from minibroker.storage.segments.rewrite import select_for_rewrite

from ..support.invariants import check_invariants

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.storage.commit.committer import Committer
    from minibroker.storage.commit.compaction import Compactor
    from minibroker.storage.commit.writer import LogWriter

__all__ = ["PERSISTENT", "RestartableBroker", "persistent"]

PERSISTENT = Properties(delivery_mode=2)
"""The properties of a persistent message, with no other field set."""


def persistent(**properties: Any) -> Properties:
    """Return the properties of a persistent message, with additional fields."""
    return Properties(delivery_mode=2, **properties)


class RestartableBroker:
    """A broker on a simulated disk and a manual clock, so nothing commits in the background.

    `options` are passed to `Broker` each time that it is opened.
    """

    def __init__(
        self, clock: ManualClock, files: FaultyFiles | None = None, **options: Any
    ) -> None:
        self.clock = clock
        self.files = FaultyFiles() if files is None else files
        self.options: dict[str, Any] = {"segment_size": 4096, **options}
        self._broker: Broker | None = None

    @property
    def broker(self) -> Broker:
        """The broker, which is opened on first access."""
        if self._broker is None:
            self._broker = Broker(data=self.files, clock=self.clock, **self.options)
            check_invariants(self._broker)
        return self._broker

    @property
    def committer(self) -> Committer:
        assert self.broker._durability is not None
        return self.broker._durability.committer

    @property
    def writer(self) -> LogWriter:
        return self.committer.writer

    @property
    def compactor(self) -> Compactor:
        assert self.broker._durability is not None
        return self.broker._durability.committer.compactor

    def channel(self, vhost: str = "/", user: str = "guest") -> Channel:
        """Open a channel on a new connection."""
        return self.broker.connect(vhost, user).channel()

    def close(self) -> None:
        """Check the broker's invariants and close it cleanly."""
        broker, self._broker = self._broker, None
        if broker is not None:
            check_invariants(broker)
            broker.close()

    def restart(self) -> Broker:
        """Close the broker, and open it again."""
        self.close()
        return self.broker

    def crash(self, power: int | None = None) -> Broker:
        """Simulate a process kill and reopen the broker.

        If `power` is given, simulate a power cut, with that seed choosing the unsynced data that
        survives.
        """
        left = self.files.after_kill() if power is None else self.files.after_power_cut(power)
        before, self._broker = self._broker, None
        if before is not None:
            check_invariants(before)
            before.close()
        self.files = left
        return self.broker

    def checkpoint(self) -> None:
        """Commit, and write a checkpoint."""
        with self.writer.exclusive_commit():
            self.compactor.make_checkpoint()

    def compact(self) -> None:
        """Run compaction to completion, without rate limiting or a new checkpoint."""
        compactor = self.compactor
        with self.writer.exclusive_commit():
            self.writer.write(sync=True)
            for _ in range(1000):
                compactor._next_step = 0
                compactor.compact()
                if not compactor._rewrite and not select_for_rewrite(
                    compactor.log, compactor.checkpoint
                ):
                    return
        raise AssertionError("compaction did not finish")

    def drained(self, queue: str) -> list[str]:
        """Remove a queue's ready messages and return their bodies in order."""
        channel = self.channel()
        bodies = []
        while (answer := channel.get(queue, no_ack=True)) is not None:
            bodies.append(answer.entry.message.body.decode())
        channel.close()
        return bodies

    def count(self, queue: str) -> int:
        """Return the number of ready messages in a queue."""
        return self.broker.vhosts["/"].queues[queue].message_count
