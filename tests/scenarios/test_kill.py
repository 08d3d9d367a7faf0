"""A real process is killed repeatedly while it works.

No confirmed message may be lost, no settled message may reappear, and no unknown message may
appear.
"""

from __future__ import annotations

import random
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from minibroker import Broker
from minibroker.storage.journal import checkpoint
from minibroker.storage.segments.recovery import Recovery
from minibroker.storage.segments.windows import disk_file_system

from ..support.invariants import check_invariants

pytestmark = pytest.mark.integration
CYCLES = 10
"""Kills in each of the five runs."""
ROUND = 35
"""The number of deliveries that the writer settles before it reports them."""
SEGMENT = 1 << 16
WRITER = Path(__file__).with_name("killed_writer.py")


class Guarantees:
    """The confirms and settlements that all killed writers have reported."""

    def __init__(self) -> None:
        self.confirmed: set[int] = set()
        self.settled: set[int] = set()
        self.next = 1

    def record(self, line: str) -> None:
        kind, *numbers = line.split()
        if kind == "c":
            self.confirmed.update(range(self.next, int(numbers[0]) + 1))
        else:
            self.settled.update(map(int, numbers))


def run_and_kill_writer(directory: Path, guarantees: Guarantees, lines: int) -> None:
    writer = subprocess.Popen(
        [sys.executable, str(WRITER), str(directory), str(guarantees.next)],
        stdout=subprocess.PIPE,
        text=True,
    )
    assert writer.stdout is not None
    with writer:
        for _ in range(lines):
            line = writer.stdout.readline()
            assert line, "the writer exited before the kill"
            guarantees.record(line)
        writer.kill()
        # Read the remaining output, ignoring an incomplete last line.
        for line in writer.stdout.read().splitlines(keepends=True):
            if line.endswith("\n"):
                guarantees.record(line)
    assert writer.returncode == (1 if sys.platform == "win32" else -signal.SIGKILL)


def append_garbage(directory: Path, chance: random.Random) -> None:
    """Write garbage after the last frame, as a torn write might."""
    files = disk_file_system(directory)
    newest = checkpoint.find(files)
    since = checkpoint.read(files, newest[0]).position if newest else 0
    recovery = Recovery(files, since)
    list(recovery.frames())
    last = directory / recovery.segments[-1].name
    with last.open("r+b") as file:
        file.seek(recovery.segments[-1].size)
        file.write(chance.randbytes(chance.randrange(1, 3000)))


def stored_messages(directory: Path, copy: Path) -> dict[int, bool]:
    """Open a copy of the directory, and map each queued message to its redelivered flag."""
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(directory, copy)
    found: dict[int, bool] = {}
    with Broker(data=copy, segment_size=SEGMENT) as broker:
        check_invariants(broker)
        if "q" not in broker.vhosts["/"].queues:
            return {}
        channel = broker.connect().channel()
        while (got := channel.get("q", no_ack=True)) is not None:
            number = int(got.entry.message.body.split()[0])
            assert number not in found, f"{number} twice"
            assert got.entry.message.body == b"%d " % number * (number % 50 + 1)
            found[number] = got.entry.redelivered
        check_invariants(broker)
    return found


@pytest.mark.sample("0")
@pytest.mark.parametrize("seed", range(5))
def test_confirmed_messages_survive_every_kill_and_settled_ones_stay_gone(
    tmp_path: Path, seed: int
) -> None:
    chance = random.Random(seed)
    guarantees = Guarantees()
    directory = tmp_path / "log"
    for cycle in range(CYCLES):
        run_and_kill_writer(directory, guarantees, chance.randrange(1, 60))
        if cycle % 2:
            append_garbage(directory, chance)
        stored = stored_messages(directory, tmp_path / "copy")
        assert list(stored) == sorted(stored), "out of order"
        assert not guarantees.settled & set(stored), "a settled message reappeared"
        lost = guarantees.confirmed - set(stored) - guarantees.settled
        # One round of settlements may have reached the disk without being reported. Settled
        # messages were delivered, so they precede all undelivered messages.
        assert len(lost) <= ROUND, f"lost: {sorted(lost)}"
        fresh = min(
            (number for number, redelivered in stored.items() if not redelivered), default=0
        )
        assert not fresh or all(number < fresh for number in lost), f"lost: {sorted(lost)}"
        guarantees.settled |= lost
        guarantees.next = max([guarantees.next, *stored, *guarantees.confirmed]) + 1
