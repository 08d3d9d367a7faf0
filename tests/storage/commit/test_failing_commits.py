"""The committer's handling of disk failures and internal errors."""

from __future__ import annotations

import errno
import logging
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import InternalError, LogError, PublisherBlocked, PublisherRefused
from minibroker.events import Blocked, Confirmed, Unblocked
from minibroker.storage.commit.options import SyncPolicy

from ...broker.durable_state import assert_usage_counts, durable_state
from ...broker.restarts import RestartableBroker
from ...support.waiting import TIMEOUT
from .confirming import confirming, events, fail, publish

if TYPE_CHECKING:
    from minibroker.model.channel import Channel


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    return confirming(world)


# -- a disk that fails


@pytest.mark.parametrize("kind", ["write", "sync"])
def test_failed_write_is_nacked_and_blocks_publishers_until_it_succeeds(
    world: RestartableBroker, channel: Channel, kind: str
) -> None:
    publish(channel, "a")
    fail(world, kind)
    world.committer.commit()
    assert events(channel) == [
        Confirmed(channel, 1, True, False),
        Blocked("low on disk"),
    ]
    assert isinstance(world.writer.error, OSError)
    assert world.committer.failed
    publish(channel, "b")  # blocks, which triggers a retry
    assert events(channel) == [Unblocked()]
    assert not world.committer.failed
    world.broker.sync()
    assert events(channel) == [Confirmed(channel, 2, True, True)]


def test_blocked_publisher_error_includes_the_disk_error(
    world: RestartableBroker, channel: Channel
) -> None:
    fail(world, times=None)
    publish(channel, "a")
    world.committer.commit()
    with pytest.raises(
        PublisherBlocked, match=r"low on disk: the data directory cannot be written: \[Errno 5"
    ):
        publish(channel, "b", timeout=0)
    world.files.heal()


def test_later_sync_does_not_confirm_a_failed_batch(
    world: RestartableBroker, channel: Channel
) -> None:
    """A failed sync may drop its data, although the next sync succeeds."""
    for seed in range(8):
        publish(channel, "refused")
        world.files.fail(kinds={"sync"}, code=errno.EIO, drops=True)
        world.committer.commit()
        publish(channel, f"confirmed {seed}")
        world.broker.sync()
        answers = [event.ok for event in events(channel) if isinstance(event, Confirmed)]
        assert answers == [False, True]
        left = world.files.after_power_cut(seed)
        other = RestartableBroker(world.clock, left)
        bodies = other.drained("q")
        other.close()
        assert [f"confirmed {each}" for each in range(seed + 1)] == [
            body for body in bodies if body.startswith("confirmed")
        ]


def test_nacked_messages_are_written_after_the_disk_recovers(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, "a")
    fail(world, "write", "sync", "create", times=5)
    for _ in range(8):
        world.committer.commit()
    assert not world.committer.failed
    world.broker.sync()
    assert_usage_counts(world.broker)
    before = durable_state(world.broker)
    world.crash(power=1)
    assert durable_state(world.broker) == before


def test_sync_and_tx_commit_raise_when_the_write_fails(
    world: RestartableBroker, channel: Channel
) -> None:
    other = world.channel()
    other.tx_select()
    publish(other, "a")
    fail(world, times=None)
    with pytest.raises(InternalError, match="the data directory cannot be written"):
        other.tx_commit()
    with pytest.raises(InternalError, match="the data directory cannot be written"):
        world.broker.sync()
    world.files.heal()
    world.broker.sync()
    assert world.count("q") == 1


def test_other_operations_continue_while_the_disk_fails(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, "a", "b")
    fail(world, times=None)
    world.committer.commit()
    consumer = world.channel()
    answer = consumer.get("q")
    assert answer is not None
    consumer.ack(answer.entry.tag)
    consumer.declare_queue("other", durable=True)
    world.files.heal()
    world.broker.sync()
    world.crash()
    assert world.drained("q") == ["b"]
    assert "other" in world.broker.vhosts["/"].queues


def test_retry_writes_only_the_failed_data(world: RestartableBroker, channel: Channel) -> None:
    fail(world, times=None)
    publish(channel, "a")
    world.committer.commit()
    world.channel().declare_queue("more", durable=True)
    with world.writer.exclusive_commit():
        assert not world.writer.retry_failed_write()
        world.files.heal()
        assert world.writer.retry_failed_write()
        assert world.writer.retry_failed_write()
    assert world.committer.journal.has_work


def test_interrupted_commit_is_repeated_and_then_confirmed(
    world: RestartableBroker, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: int) -> None:
        raise KeyboardInterrupt

    publish(channel, "a")
    with monkeypatch.context() as patch:
        patch.setattr(world.committer.log, "sync", interrupt)
        with pytest.raises(KeyboardInterrupt):
            world.committer.commit()
    assert events(channel) == []
    assert not world.writer.busy
    world.committer.commit()
    assert events(channel) == [Confirmed(channel, 1, True, True)]
    world.crash(power=2)
    assert world.drained("q") == ["a"]


def test_abort_nacks_pending_publishes_and_stops_committing(
    world: RestartableBroker, channel: Channel
) -> None:
    world.writer.policy = SyncPolicy.parse("never")
    world.writer.abort(RuntimeError("a bug"))
    assert events(channel) == [Blocked("low on disk")]
    assert not world.committer.commit()
    with pytest.raises(InternalError, match="RuntimeError: a bug"):
        world.broker.sync()
    with pytest.raises(LogError, match="RuntimeError: a bug"):
        world.close()


def test_abort_nacks_an_interrupted_batch_and_later_publishes(
    world: RestartableBroker, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: int) -> None:
        raise KeyboardInterrupt

    publish(channel, "a")
    with monkeypatch.context() as patch:
        patch.setattr(world.committer.log, "sync", interrupt)
        with pytest.raises(KeyboardInterrupt):
            world.committer.commit()
    publish(channel, "b")
    world.writer.abort(RuntimeError("a bug"))
    confirms = [event for event in events(channel) if isinstance(event, Confirmed)]
    assert confirms == [Confirmed(channel, 1, True, False), Confirmed(channel, 2, True, False)]
    with pytest.raises(LogError, match="RuntimeError: a bug"):
        world.close()


def test_aborted_log_rejects_publishers_immediately_but_serves_consumers(
    world: RestartableBroker,
    channel: Channel,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    def break_down(_: object) -> None:
        raise ZeroDivisionError("a bug")

    assert world.broker.blocked is None
    publish(channel, *map(str, range(1000)))
    world.broker.sync()
    events(channel)
    monkeypatch.setattr(type(world.committer.journal), "take_batch", break_down)
    publish(channel, "lost")
    world.committer.commit()
    assert Confirmed(channel, 1001, True, False) in events(channel)
    for _ in range(3):
        with pytest.raises(PublisherRefused, match="is restarted: ZeroDivisionError: a bug"):
            publish(channel, "refused", timeout=TIMEOUT)
    assert "ZeroDivisionError: a bug" in str(world.broker.blocked)
    [line] = [each for each in caplog.records if each.levelno == logging.ERROR]
    assert line.exc_info is not None
    consumer = world.channel()
    bodies = []
    while (answer := consumer.get("q")) is not None:
        bodies.append(answer.entry.message.body)
        consumer.ack(answer.entry.tag)
    assert bodies == [b"%d" % number for number in range(1000)] + [b"lost"]
    assert len(world.committer.journal.dropped) == 1  # unwritable records do not accumulate
    with pytest.raises(LogError, match="a bug"):
        world.close()
    monkeypatch.undo()
    assert world.drained("q") == [str(number) for number in range(1000)]


@pytest.mark.parametrize("code", [errno.EROFS, errno.ENOENT])
def test_permanent_disk_error_rejects_publishers_without_blocking(
    world: RestartableBroker, channel: Channel, code: int
) -> None:
    world.files.fail(kinds=("write", "create"), code=code, times=None)
    publish(channel, "a")
    world.committer.commit()
    with pytest.raises(PublisherRefused, match=f"Errno {code}"):
        publish(channel, "b", timeout=TIMEOUT)
    world.files.heal()
    publish(channel, "b")
    world.broker.sync()
    world.crash()
    assert world.drained("q") == ["a", "b"]


def test_write_outage_is_logged_when_it_begins_and_ends(
    world: RestartableBroker, channel: Channel, caplog: pytest.LogCaptureFixture
) -> None:
    fail(world, times=3)
    publish(channel, "a")
    for _ in range(5):
        world.committer.commit()
    begin, end = [record.getMessage() for record in caplog.records]
    assert begin.startswith(
        "the data directory cannot be written, so publishers are blocked: [Errno 5]"
    )
    assert end.startswith("the data directory is writable again")


# -- a full disk


def test_full_disk_uses_the_reserve_and_blocks_publishers(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, "a")
    world.files.fail(kinds={"sync"}, code=errno.ENOSPC)
    world.files.fail(kinds={"create"}, code=errno.ENOSPC, times=None, at=1)  # the reserve is gone
    world.committer.commit()
    assert not world.writer.space.reserve.allocated
    assert not world.committer.failed
    assert events(channel) == [Blocked("low on disk"), Confirmed(channel, 1, True, True)]
    with pytest.raises(PublisherBlocked, match="the disk is full"):
        publish(channel, "b", timeout=0)
    world.files.heal()
    world.committer.commit()
    assert world.writer.space.reserve.allocated
    assert events(channel) == [Unblocked()]


def test_write_fails_if_the_reserve_is_not_enough(
    world: RestartableBroker, channel: Channel
) -> None:
    publish(channel, "a")
    world.files.fail(kinds={"sync"}, code=errno.ENOSPC, times=None)
    world.committer.commit()
    assert world.committer.failed
    world.files.heal()
    world.broker.sync()
    assert not world.committer.failed
