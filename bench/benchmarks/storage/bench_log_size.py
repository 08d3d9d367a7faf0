"""Measures a large data directory: memory use, time to open it, and disk usage.

Measurements that need their own process are in `log_size_child.py`.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from statistics import median
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, Properties
from minibroker.events import Confirmed

from ...conftest import repeat
from ...harness.race import Result, Spread

if TYPE_CHECKING:
    from pytest_benchmark.fixture import BenchmarkFixture

    from ...conftest import Sized

type Report = Callable[[list[Result]], None]

CHILD = Path(__file__).parent / "log_size_child.py"
MEBIBYTE = 1 << 20
RECORDS = 400_000
FANNED_OUT = 5000
LIVE = 5000
CHURN = 20
"""How many times all live messages are replaced."""
KIBIBYTE = bytes(1024)
PERSISTENT = Properties(delivery_mode=2)


def _in_a_child(action: str, directory: Path, number: int) -> dict[str, float]:
    arguments = [sys.executable, str(CHILD), action, str(directory), str(number)]
    done = subprocess.run(arguments, check=True, stdout=subprocess.PIPE)
    result: dict[str, float] = json.loads(done.stdout)
    return result


def _rounds(
    benchmark: BenchmarkFixture, work: Callable[[], dict[str, float]], rounds: int
) -> list[dict[str, float]]:
    """Run `work` for several rounds and return each round's measurements."""
    found: list[dict[str, float]] = []
    repeat(benchmark, lambda: found.append(work()), lambda: None, rounds)
    return found


def size_of(directory: Path) -> int:
    """Return the total size of a directory's files, tolerating concurrent deletions."""
    size = 0
    for path in directory.iterdir():
        with suppress(FileNotFoundError):
            size += path.stat().st_size
    return size


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="memory is read from /proc")
@pytest.mark.parametrize("number", [10_000, 100_000, 1_000_000])
def bench_a_backlog(
    benchmark: BenchmarkFixture, report: Report, sized: Sized, directory: Path, number: int
) -> None:
    """Measure memory use with a backlog, and the time to first delivery after a clean close.

    Each reopen runs in a new process, and import time is excluded. The files are in the page cache.
    """
    messages = sized(number)
    filled = _in_a_child("fill", directory, messages)
    opened = _rounds(benchmark, lambda: _in_a_child("reopen", directory, messages), rounds=5)
    seconds = Spread.of([each["seconds"] for each in opened])
    case = f"seconds to first delivery, backlog of {number:,}"
    findings = [Result(case, seconds)]
    if number == 1_000_000:
        growth = filled["growth"] / MEBIBYTE
        findings.append(
            Result("MiB of memory for 1,000,000 messages of 1 KiB", Spread.of([growth]))
        )
    report(findings)


@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="memory is read from /proc")
def bench_delayed_backlog(
    benchmark: BenchmarkFixture, report: Report, sized: Sized, directory: Path
) -> None:
    """Measure reopening a directory with a million delayed messages, as `bench_a_backlog` does."""
    messages = sized(1_000_000)
    _in_a_child("delay", directory, messages)
    opened = _rounds(benchmark, lambda: _in_a_child("reopen_delayed", directory, messages), 5)
    seconds, peaks = ([each[name] for each in opened] for name in ("seconds", "peak"))
    report([
        Result("seconds to open 1,000,000 delayed messages", Spread.of(seconds)),
        Result("peak MiB of that process", Spread.of([each / MEBIBYTE for each in peaks])),
    ])  # fmt: skip


def bench_after_a_kill(
    benchmark: BenchmarkFixture, report: Report, sized: Sized, directory: Path
) -> None:
    """Measure opening a data directory without a checkpoint, which reads every record."""
    records = sized(RECORDS)
    _in_a_child("kill", directory, records)
    rounds = _rounds(benchmark, lambda: _in_a_child("recover", directory, records), rounds=7)
    opening = [each["open"] / records for each in rounds]
    reading = [each["checksum"] / records for each in rounds]
    ratios = [theirs / ours for ours, theirs in zip(opening, reading, strict=True)]
    report(
        [
            Result(
                "thousand records per second, after a kill",
                Spread.of([0.001 / each for each in opening]),
            ),
            Result(
                "opening after a kill",
                Spread.of(ratios),
                "read and zlib.crc32",
                median(opening),
                median(reading),
            ),
        ]
    )


def bench_fan_out_on_the_disk(
    benchmark: BenchmarkFixture, report: Report, sized: Sized, directory: Path
) -> None:
    """Compare disk usage after a close (including the checkpoint) for ten queues and for one."""
    messages = sized(FANNED_OUT)

    def published(queues: int) -> int:
        below = directory / str(queues)
        with Broker(data=below) as broker:
            channel = broker.connect().channel()
            for index in range(queues):
                channel.declare_queue(f"q{index}", durable=True)
                channel.bind_queue(f"q{index}", "amq.fanout")
            for _ in range(messages):
                channel.publish("amq.fanout", "", KIBIBYTE, PERSISTENT)
        return size_of(below)

    sizes: list[float] = []
    repeat(benchmark, lambda: sizes.append(published(10) / published(1)), lambda: None, rounds=1)
    report([Result("disk usage, 10 queues", Spread.of(sizes), "one queue", cost=True)])


class Churn:
    """A queue of unacked messages that are replaced in random order."""

    def __init__(self, broker: Broker, live: int) -> None:
        self.connection = broker.connect()
        self.channel = self.connection.channel()
        self.channel.declare_queue("q", durable=True)
        self.channel.consume("q")
        self.publisher = broker.connect()
        self.publishing = self.publisher.channel()
        self.publishing.confirm_select()
        self.confirmed = 0
        self.random = Random(1)
        self.tags = [self.publish() for _ in range(live)]

    def publish(self) -> int:
        """Publish a message, receive it, and return its delivery tag."""
        tag = self.publishing.publish("", "q", KIBIBYTE, PERSISTENT)
        while tag - self.confirmed >= 1000:
            event = self.publisher.drain(60)
            assert isinstance(event, Confirmed), event
            self.confirmed = event.tag
        delivered: int = self.connection.drain(60).tag  # type: ignore[union-attr]  # no events
        return delivered

    def replace(self, number: int) -> None:
        """Ack a random message and publish a new one, `number` times."""
        tags, choose = self.tags, self.random.randrange
        for _ in range(number):
            index = choose(len(tags))
            self.channel.ack(tags[index])
            tags[index] = self.publish()


def bench_room_after_churn(
    benchmark: BenchmarkFixture, report: Report, sized: Sized, directory: Path
) -> None:
    """Compare disk usage with its limit: twice the size of the live records plus two segments.

    Usage includes the disk reserve and the checkpoint. It is sampled each time as many messages
    have been replaced as are live. The peak is reported, and so is the usage after the broker has
    been idle for half a second. Messages are acked at random, so no segment becomes empty without
    compaction.
    """
    live, segment = sized(LIVE), MEBIBYTE
    log = directory / "log"
    sizes: list[float] = []

    def churned() -> None:
        with Broker(data=log, segment_size=segment) as broker:
            churn = Churn(broker, live)
            for turn in range(CHURN):
                churn.replace(live)
                broker.sync()
                if turn == CHURN - 1:
                    time.sleep(0.5 if benchmark.enabled else 0)
                sizes.append(size_of(log) / (2 * _live_bytes(broker) + 2 * segment))

    repeat(benchmark, churned, lambda: None, rounds=1)
    after, peak = sizes[-1], max(sizes[:-1])
    report(
        [
            Result("disk usage after churn", Spread.of([after]), "the limit", cost=True),
            Result("peak disk usage during churn", Spread.of([peak]), "the limit", cost=True),
        ]
    )


def _live_bytes(broker: Broker) -> int:
    """Return the total size of the live messages' records, in bytes."""
    durability = broker._durability
    assert durability is not None
    return durability.committer.log.live_bytes
