"""Checkpoints and opening do no work for each queue or message while clients have to wait."""

from __future__ import annotations

import pytest

from minibroker import Broker
from minibroker.storage.commit import compaction, pacing
from minibroker.storage.journal import capture, journal_records
from minibroker.storage.journal.reader import MessageReader

from ...broker.durable_state import durable_state
from ...broker.restarts import PERSISTENT, RestartableBroker


def count_calls(monkeypatch, owner, name, record):
    calls, original = [], getattr(owner, name)

    def counted(*arguments):
        calls.append(record(*arguments))
        return original(*arguments)

    monkeypatch.setattr(owner, name, counted)
    return calls


def test_a_checkpoint_copies_only_the_busy_queues_in_its_last_step(world, monkeypatch):
    monkeypatch.setattr(compaction, "MAX_QUEUES_UNDER_LOCK", 2)
    channel = world.channel()
    for number in range(30):
        channel.declare_queue(f"q{number}", durable=True)
        channel.publish("", f"q{number}", b"m", PERSISTENT)
    channel.get("q7")
    world.broker.sync()
    missing = count_calls(monkeypatch, capture.Capture, "finish", lambda self, _: self.missing)
    world.checkpoint()
    assert [queue.name for queue in missing[0]] == ["q7"]


CHANGES = {
    "publish": lambda channel, _: channel.publish("", "q", b"new", PERSISTENT),
    "deliver": lambda channel, _: channel.get("q"),
    "settle": lambda channel, _: channel.get("q", no_ack=True),
    "requeue": lambda channel, _: channel.reject(channel.get("q").entry.tag, requeue=True),
    "requeue unacked": lambda channel, tag: channel.reject(tag, requeue=True),
    "ack unacked": lambda channel, tag: channel.ack(tag),
    "purge": lambda channel, _: channel.purge_queue("q"),
    "delete": lambda channel, _: channel.delete_queue("q"),
    "declare": lambda channel, _: channel.declare_queue("new", durable=True),
}


@pytest.mark.parametrize("committed", [False, True])
@pytest.mark.parametrize("kind", ["classic", "quorum"])
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_after_a_queue_was_copied_is_in_the_checkpoint(
    clock, monkeypatch, change, kind, committed
):
    def run(world, during_checkpoint):
        channel = world.channel()
        for name in ("q", "busy"):
            channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
            for body in (b"1", b"2"):
                channel.publish("", name, body, PERSISTENT)
        tag = channel.get("busy").entry.tag
        world.broker.sync()
        prepare = compaction.Compactor._prepare

        def prepare_and_change(self, copies):
            prepare(self, copies)
            CHANGES[change](channel, tag)
            if committed:
                self.writer.write()

        with monkeypatch.context() as patch:
            if during_checkpoint:
                patch.setattr(compaction, "MAX_QUEUES_UNDER_LOCK", 0)
                patch.setattr(compaction.Compactor, "_prepare", prepare_and_change)
                world.checkpoint()
                assert world.compactor.checkpoint == world.committer.log.end
            else:
                CHANGES[change](channel, tag)
                world.broker.sync()
        state = durable_state(world.crash())
        world.close()
        return state

    assert run(RestartableBroker(clock), True) == run(RestartableBroker(clock), False)


def test_confirms_are_sent_while_a_checkpoint_is_written(tmp_path, monkeypatch):
    monkeypatch.setattr(pacing, "COMMIT_INTERVAL", 0)
    with Broker(data=tmp_path) as broker:
        channel, committer = broker.connect().channel(), broker._durability.committer
        for name in "abc":
            channel.declare_queue(name, durable=True)
        channel.confirm_select()

        def publish(*_):
            waiting = bool(committer.journal.confirms)
            channel.publish("", "a", b"m", PERSISTENT)
            return waiting

        with monkeypatch.context() as patch, committer.writer.exclusive_commit():
            waiting = count_calls(patch, journal_records, "queue_added", publish)
            committer.compactor.make_checkpoint()
        assert waiting == [False] * 3
    with Broker(data=tmp_path) as broker:
        assert broker.connect().channel().declare_queue("a", passive=True).message_count == 3


@pytest.mark.parametrize("compress", [None, "lz4"])
@pytest.mark.parametrize("crashed", [False, True])
def test_a_byte_limit_does_not_make_opening_read_the_backlog(clock, monkeypatch, crashed, compress):
    world = RestartableBroker(clock, compress=compress, segment_size=1 << 24)
    channel = world.channel()
    channel.declare_queue("q", durable=True, arguments={"x-max-length-bytes": 2000 * 1100})
    for _ in range(2000):
        channel.publish("", "q", bytes(1100), PERSISTENT)
    world.broker.sync()
    files = world.files.after_kill() if crashed else world.files
    world.close()
    reads = count_calls(monkeypatch, MessageReader, "read", lambda _, at, __: len(at))
    with Broker(data=files, clock=clock) as broker:
        assert sum(reads) < 700  # the head and the tail
        channel = broker.connect().channel()
        channel.publish("", "q", bytes(1101), PERSISTENT)
        assert channel.declare_queue("q", passive=True).message_count == 1999
