"""One or two file system operations fail at any point, and then the disk recovers.

The broker must continue, and however it stops, its log must open with all confirmed messages.
"""

from __future__ import annotations

import errno
from itertools import combinations_with_replacement
from typing import Any

import pytest

from faulty import MODIFYING, FaultyFiles
from minibroker import Broker, ManualClock
from minibroker.errors import InternalError, PublisherBlocked
from minibroker.events import Confirmed
from minibroker.storage.inspection import check

from ..support.invariants import check_invariants
from .crash_workload import PERSISTENT, SEGMENT

STEP = 13
"""The sampling interval for the 70,000 pairs of faults, even in an exhaustive run."""
LARGE = 1800
"""A body size at which two messages fill a segment."""
ALL = MODIFYING | {"list", "open", "read"}
FAULTS: dict[str, dict[str, Any]] = {
    "nothing was done": {"kinds": ALL},
    "partial write, unsynced data dropped": {"part": 700, "drops": True},
    "it was done, and the directory was not synced": {"done": True, "code": errno.EIO},
}


class Workload:
    """A broker with a few long-lived messages, and segments full of short-lived ones."""

    def __init__(self, files: FaultyFiles) -> None:
        self.files = files
        self.confirmed: set[int] = set()
        self.settled: set[int] = set()
        self.outstanding: dict[int, int] = {}
        self.number = 0
        self.broker = self.open()
        self.connection = self.broker.connect()
        self.channel = self.connection.channel()

    def open(self) -> Broker:
        """Open the broker, retrying on failure as a supervised program would."""
        for _ in range(3):
            try:
                return Broker(data=self.files, clock=ManualClock(), segment_size=SEGMENT)
            except OSError:
                assert not self.files.opened, "files are left open"
        raise AssertionError("the broker failed to open three times")

    def put(self, queue: str, size: int) -> None:
        self.number += 1
        try:
            tag = self.channel.publish(
                "", queue, b"%d " % self.number + bytes(size), PERSISTENT, timeout=0
            )
        except PublisherBlocked:
            return
        self.outstanding[tag] = self.number
        self.drain_events()

    def drain_events(self) -> None:
        while True:
            try:
                event = self.connection.drain(0)
            except TimeoutError:
                return
            if isinstance(event, Confirmed):
                for tag in [tag for tag in self.outstanding if tag <= event.tag]:
                    number = self.outstanding.pop(tag)
                    if event.ok:
                        self.confirmed.add(number)

    def take(self, queue: str) -> None:
        try:
            got = self.channel.get(queue, no_ack=True)
        except InternalError:
            return  # temporary read failure
        if got is not None:
            self.settled.add(number_of(got.entry.message.body))

    def compact(self) -> None:
        """Commit and run a compaction step, as the commit thread would."""
        assert self.broker._durability is not None
        self.broker._durability.committer.compactor._next_step = 0
        self.broker._durability.committer.commit()

    def run(self) -> None:
        """Run the fixed sequence of publishes, gets and compactions."""
        for queue in ("keep", "q"):
            self.channel.declare_queue(queue, durable=True)
        self.channel.confirm_select()
        self.put("keep", 1000)
        self.put("q", 10)
        for _ in range(5):
            self.put("q", LARGE)
            self.put("q", LARGE)
            self.take("q")
            self.take("q")
            self.compact()
        self.put("keep", 10)

    def compare(self, files: FaultyFiles, *, check_settled: bool) -> None:
        """Assert that the files pass `check` and open with the expected messages."""
        problems = check(files).problems
        assert not problems, problems[0]
        with Broker(data=files, clock=ManualClock(), segment_size=SEGMENT) as again:
            check_invariants(again)
            stored: list[int] = []
            channel = again.connect().channel()
            for queue in ("keep", "q"):
                while queue in again.vhosts["/"].queues and (got := channel.get(queue)):
                    stored.append(number_of(got.entry.message.body))
        assert len(stored) == len(set(stored)), f"duplicates in {stored}"
        lost = self.confirmed - self.settled - set(stored)
        assert not lost, f"lost: {lost}"
        if check_settled:
            assert not self.settled & set(stored), "settled messages reappeared"


def number_of(body: bytes) -> int:
    return int(body.partition(b" ")[0])


def run_with_faults(faults: list[tuple[str, int]]) -> Workload:
    files = FaultyFiles()
    for name, at in faults:
        files.fail(at, **FAULTS[name])
    workload = Workload(files)
    workload.run()
    return workload


def count_of_operations(name: str) -> int:
    """Count the workload's operations that the named fault can affect."""
    files = FaultyFiles()
    files.fail(1 << 30, **FAULTS[name])
    Workload(files).run()
    (left,) = files._faults
    return (1 << 30) - left.after


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("second", FAULTS)
@pytest.mark.parametrize("first", FAULTS)
def test_confirmed_messages_survive_any_two_failed_operations(
    first: str, second: str, every: int
) -> None:
    total = count_of_operations(first)
    pairs = list(combinations_with_replacement(range(total), 2))
    for one, other in pairs[:: STEP * every]:
        try:
            workload = run_with_faults([(first, one), (second, other - one)])
            workload.compare(workload.files.after_kill(), check_settled=False)
            workload.files.heal()
            workload.put("keep", 10)
            assert workload.number in workload.confirmed, "publishing did not resume"
            workload.compare(workload.files.after_kill(), check_settled=True)
            workload.broker.close()
            assert not workload.files.opened, "files are left open"
            workload.compare(workload.files, check_settled=True)
        except BaseException as error:
            error.add_note(f"operations {one} and {other}")
            raise
