"""Helpers that create sample logs with every kind of content, and that corrupt them."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

from faulty import FaultyFiles
from minibroker import Broker, ManualClock
from minibroker.model.access import TopicPermissions
from minibroker.model.queues import Queue
from minibroker.storage.journal import journal_records, kinds
from minibroker.storage.journal.checkpoint import is_checkpoint
from minibroker.storage.segments import record
from minibroker.storage.segments.recovery import Recovery
from minibroker.storage.segments.segment import is_segment, parse_header
from minibroker.wire.properties import Properties

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker.model.channel import Channel
    from minibroker.storage.segments.filesystem import FileSystem

PERSISTENT = Properties(delivery_mode=2)


def open_broker(path: Path, **settings: Any) -> Broker:
    """Open a broker with small segments and no threads."""
    return Broker(data=path, clock=ManualClock(), **{"segment_size": 4096, **settings})


def publish(channel: Channel, queue: str, count: int, size: int = 100) -> None:
    """Publish numbered messages to a queue, committing each one."""
    for number in range(count):
        channel.publish("", queue, b"%06d" % number + b"." * (size - 6), PERSISTENT)
        assert channel.vhost.journal is not None
        channel.vhost.journal.committer.wait()


def settle(channel: Channel, queue: str, count: int) -> None:
    """Get and ack `count` messages."""
    for _ in range(count):
        got = channel.get(queue)
        assert got is not None
        channel.ack(got.entry.tag)


def declare_everything(broker: Broker) -> Channel:
    """Declare every kind of queue, exchange, user and policy, and return a channel."""
    broker.add_vhost("other")
    broker.add_user("guest", ["administrator"])
    broker.set_permissions("guest", "/", topics=[TopicPermissions("amq.topic", "a", "b")])
    broker.set_limits("other", queues=10)
    broker.set_policy("short", "^never$", {"max-length": 5})
    channel = broker.connect().channel()
    channel.declare_queue("jobs", durable=True)
    channel.declare_queue("urgent", durable=True, arguments={"x-max-priority": 3})
    channel.declare_queue("votes", durable=True, arguments={"x-queue-type": "quorum"})
    channel.declare_queue("events", durable=True, arguments={"x-queue-type": "stream"})
    channel.declare_exchange(
        "later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"}
    )
    channel.declare_exchange("logs", "topic", durable=True)
    channel.bind_queue("jobs", "later", "jobs")
    channel.bind_queue("jobs", "logs", "job.*")
    channel.bind_queue("votes", "logs", "vote.#")
    return channel


def fill(path: Path, **settings: Any) -> None:
    """Write and close a log with every kind of content, including a sparse segment."""
    with open_broker(path, **settings) as broker:
        channel = declare_everything(broker)
        publish(channel, "jobs", 60)
        for number in range(6):
            urgent = Properties(delivery_mode=2, priority=number % 4)
            channel.publish("", "urgent", b"u%d" % number, urgent)
            channel.publish("", "votes", b"v%d" % number, PERSISTENT)
            channel.publish("", "events", b"e%d" % number, PERSISTENT)
            held = Properties(delivery_mode=2, headers={"x-delay": 1000})
            channel.publish("later", "jobs", b"l", held)
            channel.publish("logs", "job.x", b"both", PERSISTENT)
            broker.sync()
        settle(channel, "jobs", 30)
        for _ in range(2):
            got = channel.get("votes")
            assert got is not None
            channel.nack(got.entry.tag)
        broker.sync()
        make_checkpoint(broker)
        settle(channel, "jobs", 5)


def make_checkpoint(broker: Broker) -> None:
    """Write a checkpoint, and run compaction to completion."""
    assert broker._durability is not None
    compactor = broker._durability.committer.compactor
    compactor.make_checkpoint()
    for _ in range(20):
        compactor._next_step = 0.0
        compactor.compact()
    compactor._next_step = math.inf  # no further compaction, however long the test takes


def contents_of(path: Path) -> dict[str, bytes]:
    """Return the segment and checkpoint files of a data directory."""
    return {
        each.name: each.read_bytes()
        for each in path.iterdir()
        if is_segment(each.name) or is_checkpoint(each.name)
    }


def small_log(vhosts: int) -> dict[str, bytes]:
    """Return a log with no checkpoint, and one frame for each added virtual host."""
    files = FaultyFiles()
    recovery = Recovery(files)
    list(recovery.frames())
    log = recovery.finish(b"a small log.....", 1024)
    for number in range(vhosts):
        log.append(
            [record.encode(*journal_records.make_record(kinds.VHOST_ADDED, f"vhost {number}"))]
        )
        log.sync()
    log.roll()
    log.close()
    return files.contents()


def corrupted(
    contents: dict[str, bytes], name: str, offset: int, bits: int = 0x10
) -> dict[str, bytes]:
    """Return a copy of the files with `bits` flipped in one byte."""
    data = bytearray(contents[name])
    data[offset] ^= bits
    return {**contents, name: bytes(data)}


def checkpoint_of(contents: dict[str, bytes]) -> str:
    (name,) = filter(is_checkpoint, contents)
    return name


def segments_of(contents: dict[str, bytes]) -> list[str]:
    """Return the segment file names in order."""
    return sorted(filter(is_segment, contents))


def sparse_of(contents: dict[str, bytes]) -> str:
    (name, *_) = (
        name
        for name in segments_of(contents)
        if parse_header(contents[name], name, len(contents[name]))[0].index is not None
    )
    return name


def message_counts(data: FileSystem | Path) -> dict[str, int]:
    """Open a broker, read all queued messages, and return each queue's count."""
    with Broker(data=data, clock=ManualClock()) as broker:
        check_invariants(broker)
        return {
            queue.name: len(list(queue.ready)) if isinstance(queue, Queue) else queue.message_count
            for host in broker.vhosts.values()
            for queue in host.queues.values()
        }


class MemoryArchive:
    """An in-memory `Archive` for a simulated disk."""

    def __init__(self, files: FaultyFiles) -> None:
        self.files = files
        self.kept: dict[str, bytes] = {}
        self.text = ""

    def add_files(self, names: list[str]) -> None:
        contents = self.files.contents()
        self.kept.update((name, contents[name]) for name in names)

    def write_report(self, text: str) -> None:
        self.text = text
