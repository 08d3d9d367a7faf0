"""Fuzz targets for data directories: opening, `check`, `dump` and `repair`."""

from contextlib import suppress
from functools import cache
from unittest.mock import patch

from faulty import FaultyFiles
from minibroker import Broker, ManualClock
from minibroker.common import failures
from minibroker.errors import LogError
from minibroker.model.exchanges import schedule
from minibroker.storage.inspection import check, dump, repair
from minibroker.storage.journal import checkpoint
from minibroker.storage.segments import record
from minibroker.storage.segments.recovery import Recovery
from minibroker.wire.properties import Properties

from ...storage.inspection.logs import MemoryArchive, declare_everything, make_checkpoint, settle
from ..target import Target

SEPARATOR = b"<next>"
IDENTITY = b"the fuzzed log.."
# MessagePack: nil, true, -1, an empty map, array, string and binary, nesting, and extreme numbers.
TOKENS = [
    b"\xc0", b"\xc3", b"\xff", b"\x80", b"\x90", b"\xa0", b"\xc4\x00", b"\x91",
    b"\xcf" + b"\xff" * 8, b"\xcb\x7f\xf8" + bytes(6), b"\xdd\xff\xff\xff\xff", SEPARATOR,
]  # fmt: skip


def open_broker(files):
    return Broker(data=files, clock=ManualClock(), segment_size=4096)


@cache
def sample_files(with_checkpoint):
    files = FaultyFiles()
    with open_broker(files) as broker, patch.object(schedule, "IN_MEMORY_ENTRIES", 1):
        channel = declare_everything(broker)
        for priority in range(3):
            properties = Properties(delivery_mode=2, priority=priority, headers={"x-delay": 9})
            for exchange, key in (("", "urgent"), ("", "votes"), ("", "events"), ("later", "jobs")):
                channel.publish(exchange, key, b"body", properties)
            channel.publish("logs", "job.x", b"body", Properties(delivery_mode=2, expiration="99"))
        broker.sync()
        channel.nack(channel.get("votes").entry.tag)
        settle(channel, "jobs", 1)
        broker.sync()
        if with_checkpoint:
            make_checkpoint(broker)
        return {name: data for name, data in sorted(files.contents().items()) if name[0].isdigit()}


def use_directory(contents):
    """Open, inspect and repair a directory. After the repair, it must open."""
    with suppress(LogError), patch.object(failures, "logger") as logger:
        open_broker(FaultyFiles(contents)).close()
    # Messages are decoded when their queue needs them, so a bad one is logged instead of raised.
    for call in logger.error.call_args_list:
        assert "cannot be read from the data directory" in str(call), call
    files = FaultyFiles(contents)
    problems = check(files).problems
    list(dump(files, everything=True))
    if problems:
        repair(files, MemoryArchive(files), IDENTITY)
    with open_broker(files) as broker:
        broker.clock.advance(1)


def feed_files(data):
    use_directory(dict(zip(sample_files(True), data.split(SEPARATOR), strict=False)))


def file_seeds():
    # Segments are preallocated. Only the start of the unused space is worth mutating.
    used = (data[: len(data.rstrip(b"\0")) + 16] for data in sample_files(True).values())
    return [SEPARATOR.join(used)]


def split_records(data):
    return [(part[0], part[1:]) for part in data.split(SEPARATOR) if part and part[0]]


def join_records(records):
    return SEPARATOR.join(bytes([kind]) + payload for _, kind, payload in records)


def feed_journal(data):
    """Write records with valid checksums, so that mutations reach the code behind the checks."""
    files = FaultyFiles()
    recovery = Recovery(files)
    list(recovery.frames())
    log = recovery.finish(IDENTITY, 4096)
    if records := split_records(data):
        log.append([record.encode(*each) for each in records])
    log.sync()
    log.close()
    use_directory(files.contents())


def journal_seeds():
    frames = Recovery(FaultyFiles(sample_files(False))).frames()
    return [join_records(each for _, data in frames for each in record.scan(data))]


@cache
def sample_checkpoint():
    files = FaultyFiles(sample_files(True))
    return checkpoint.read(files, checkpoint.find(files)[0])


def feed_checkpoint(data):
    files, original = FaultyFiles(sample_files(True)), sample_checkpoint()
    checkpoint.write(files, original.position, original.identity, split_records(data))
    use_directory(files.contents())


def checkpoint_seeds():
    return [join_records(sample_checkpoint().records())]


TARGETS = [
    Target(name, feed, seeds, (LogError,), TOKENS, inputs=30, grown_inputs=1)
    for name, feed, seeds in (
        ("files", feed_files, file_seeds),
        ("journal", feed_journal, journal_seeds),
        ("checkpoint", feed_checkpoint, checkpoint_seeds),
    )
]
