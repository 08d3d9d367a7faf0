"""The errors that clients receive when the disk is full or fails.

`tests/simulation` checks that such failures lose no data.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

import pytest

from faulty import FaultyFiles
from minibroker import Broker, ManualClock
from minibroker.errors import InternalError, PublisherBlocked
from minibroker.events import Blocked, Confirmed, Unblocked
from minibroker.model.queues import Entry

from ..support.invariants import check_invariants
from .crash_workload import PERSISTENT, SEGMENT, contents

if TYPE_CHECKING:
    from minibroker.core.local import LocalConnection

QUEUES = ("one", "two", "quorum")


class Publisher:
    """Publishes on a disk that may fail, and records the broker's responses."""

    def __init__(self, files: FaultyFiles) -> None:
        self.files = files
        self.broker = Broker(data=files, clock=ManualClock(), segment_size=SEGMENT)
        self.connection: LocalConnection = self.broker.connect()
        self.channel = self.connection.channel()
        self.number = 0
        self.outstanding: dict[int, int] = {}
        """The numbers of unconfirmed messages, by publish tag."""
        self.confirmed: set[int] = set()
        self.refused: set[int] = set()
        self.events: list[object] = []

    def declare(self) -> None:
        for name in QUEUES:
            kind = "quorum" if name == "quorum" else "classic"
            self.channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
        self.channel.declare_exchange("all", "fanout", durable=True)
        for name in QUEUES:
            self.channel.bind_queue(name, "all")
        self.channel.confirm_select()

    def publish(self) -> None:
        self.number += 1
        body = b"%d " % self.number + b"x" * (self.number * 7 % 400)
        try:
            tag = self.channel.publish("all", "", body, PERSISTENT, timeout=0)
        except PublisherBlocked as error:
            assert "low on disk" in str(error)
            self.refused.add(self.number)
        else:
            self.outstanding[tag] = self.number

    def drain_events(self) -> None:
        """Drain and record pending events, which commits if necessary."""
        while True:
            try:
                event = self.connection.drain(0)
            except TimeoutError:
                return
            assert not isinstance(event, Entry)
            self.events.append(event)
            if isinstance(event, Confirmed):
                for tag in [tag for tag in self.outstanding if tag <= event.tag]:
                    number = self.outstanding.pop(tag)
                    if event.ok:
                        self.confirmed.add(number)

    def sync(self) -> None:
        try:
            self.broker.sync()
        except InternalError as error:
            assert "the data directory cannot be written" in str(error)

    def compare(self) -> None:
        """Reopen the broker, and assert that it is unchanged and has all confirmed messages."""
        self.drain_events()
        check_invariants(self.broker)
        before = {name: contents(self.broker, name) for name in QUEUES}
        self.broker.close()
        assert not self.files.opened, "files are left open"
        with Broker(data=self.files, clock=ManualClock(), segment_size=SEGMENT) as again:
            check_invariants(again)
            assert {name: contents(again, name) for name in QUEUES} == before
        for name in QUEUES:
            stored = set(before[name] or ())
            assert self.confirmed <= stored, f"lost in {name}"
            assert not stored & self.refused, "a rejected message was enqueued"
            assert stored <= set(range(1, self.number + 1))


def test_failed_sync_nacks_its_messages_and_no_later_sync_confirms_them() -> None:
    files = FaultyFiles()
    publisher = Publisher(files)
    publisher.declare()
    publisher.sync()
    files.fail(kinds={"sync"}, code=errno.EIO, drops=True)
    publisher.publish()
    publisher.drain_events()
    assert [type(event) for event in publisher.events] == [Confirmed, Blocked]
    assert publisher.confirmed == set()
    assert publisher.events[-1] == Blocked("low on disk")
    begun = sum(operation.startswith("create") for operation in files.history)
    publisher.publish()  # waits for the disk, which now works
    publisher.drain_events()
    assert publisher.events[-2:] == [Unblocked(), publisher.events[-1]]
    assert publisher.confirmed == {2}
    assert sum(operation.startswith("create") for operation in files.history) == begun + 1
    publisher.compare()


def test_tx_commit_raises_if_it_cannot_be_written() -> None:
    files = FaultyFiles()
    publisher = Publisher(files)
    publisher.declare()
    publisher.sync()
    channel = publisher.connection.channel()
    channel.tx_select()
    channel.publish("", "one", b"1 " + b"x" * 7, PERSISTENT)
    files.fail(times=None)
    with pytest.raises(InternalError, match="No space left on device"):
        channel.tx_commit()
    files.heal()
    publisher.number = 1
    publisher.sync()
    publisher.compare()
