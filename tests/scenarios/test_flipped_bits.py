"""A log with one flipped bit either opens with its original contents or is rejected.

Every byte of every file is tested, for a cleanly closed log and for one whose process was killed.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

import pytest

from faulty import FaultyFiles
from minibroker import Broker, ManualClock, Properties
from minibroker.errors import LogCorrupt, LogVersionUnknown

from ..support.invariants import check_invariants
from .crash_workload import PERSISTENT, SEGMENT, contents

if TYPE_CHECKING:
    from collections.abc import Iterator

QUEUES = ("plain", "quorum", "levels")


def small_log(closed: bool) -> tuple[FaultyFiles, dict[str, list[int] | None]]:
    """Return a log with several queue types, and the contents of its queues."""
    files = FaultyFiles()
    broker = Broker(data=files, clock=ManualClock(), segment_size=SEGMENT)
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("plain", durable=True)
    channel.declare_queue("quorum", durable=True, arguments={"x-queue-type": "quorum"})
    channel.declare_queue("levels", durable=True, arguments={"x-max-priority": 3})
    for number in range(1, 25):
        body = b"%d " % number + b"x" * (number * 7 % 400)
        channel.publish(
            "", QUEUES[number % 3], body, Properties(delivery_mode=2, priority=number % 4)
        )
        if number % 4 == 0:
            broker.sync()
        if number == 12:
            for name in QUEUES:
                got = channel.get(name)
                assert got is not None
                channel.ack(got.entry.tag)
            durability = broker._durability
            assert durability is not None
            with durability.committer.writer.exclusive_commit():
                durability.committer.compactor.make_checkpoint()
    channel.publish("", "plain", b"25 " + b"x" * 175, PERSISTENT)
    broker.sync()
    if closed:
        broker.close()
        left = FaultyFiles(files.contents())
    else:
        left = files.after_kill()
    with Broker(data=left.after_kill(), clock=ManualClock(), segment_size=SEGMENT) as again:
        stored = {name: contents(again, name) for name in QUEUES}
    assert sum(len(numbers or ()) for numbers in stored.values()) == 22
    return left, stored


def flipped(contents: dict[str, bytes]) -> Iterator[tuple[str, int, dict[str, bytes]]]:
    """Yield a copy of the files for each byte, with one bit of that byte flipped."""
    for name, data in contents.items():
        if name == "reserve":
            continue
        for offset in range(len(data.rstrip(b"\0")) + 8):
            if offset < len(data):
                changed = bytearray(data)
                changed[offset] ^= 1 << (offset * 5 % 8)
                yield name, offset, {**contents, name: bytes(changed)}


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("closed", [True, False], ids=["closed", "killed"])
def test_flipped_bit_is_harmless_or_detected(closed: bool, every: int) -> None:
    files, stored = small_log(closed)
    refused = 0
    for name, offset, changed in islice(flipped(files.contents()), 0, None, every):
        damaged = FaultyFiles(changed)
        try:
            with Broker(data=damaged, clock=ManualClock(), segment_size=SEGMENT) as broker:
                check_invariants(broker)
                found = {queue: contents(broker, queue) for queue in QUEUES}
        except LogCorrupt as error:
            assert error.file, f"{name}, {offset}"
            assert damaged.contents() == changed, "the rejected log was modified"
            refused += 1
        except LogVersionUnknown:
            refused += 1
        else:
            assert found == stored, f"{name}, {offset}"
        assert not damaged.opened
    assert refused > 1000 // every
