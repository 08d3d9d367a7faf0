"""Snapshots: copies of a data directory that are made while the broker runs."""

from __future__ import annotations

import errno
import threading
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.errors import LogError
from minibroker.storage.journal.checkpoint import is_checkpoint

from ...broker.durable_state import durable_state
from ...broker.restarts import PERSISTENT, RestartableBroker
from ...support.invariants import check_invariants
from ...support.platforms import requires

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker import ManualClock
    from minibroker.model.channel import Channel


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    """Declare queues with a backlog that spans several segments, and return the channel."""
    channel = world.channel()
    for name, kind in {"c": "classic", "q": "quorum", "s": "stream"}.items():
        channel.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
        for number in range(600):
            channel.publish("", name, b"%d" % number, PERSISTENT)
            if number % 50 == 0:
                world.broker.sync()
    return channel


@pytest.mark.integration
def test_broker_opened_from_a_snapshot_has_the_state_of_that_moment(
    world: RestartableBroker, channel: Channel, tmp_path: Path
) -> None:
    world.broker.snapshot(tmp_path / "copy")
    before = durable_state(world.broker)
    channel.purge_queue("c")
    with Broker(data=tmp_path / "copy", clock=world.clock) as copy:
        check_invariants(copy)
        assert durable_state(copy) == before
    assert world.count("c") == 0


@pytest.mark.integration
def test_snapshot_includes_uncommitted_changes(
    world: RestartableBroker, channel: Channel, tmp_path: Path
) -> None:
    channel.publish("", "c", b"last", PERSISTENT)
    world.broker.snapshot(tmp_path)
    with Broker(data=tmp_path, clock=world.clock) as copy:
        assert copy.vhosts["/"].queues["c"].message_count == 601


@requires("symbolic links for unprivileged users")
def test_target_may_be_a_symlink(world: RestartableBroker, tmp_path: Path) -> None:
    (tmp_path / "other disk").mkdir()
    (tmp_path / "backup").symlink_to("other disk")
    world.broker.snapshot(tmp_path / "backup")
    assert any(is_checkpoint(each.name) for each in (tmp_path / "other disk").iterdir())


@pytest.mark.integration
def test_snapshot_does_not_affect_the_running_broker(
    world: RestartableBroker, channel: Channel, tmp_path: Path
) -> None:
    world.broker.snapshot(tmp_path)
    for number in range(300):
        channel.publish("", "c", b"%d" % number, PERSISTENT)
    world.broker.sync()
    before = durable_state(world.broker)
    opened = len(world.files.opened)
    world.crash()
    assert durable_state(world.broker) == before
    assert opened <= 2 + len(world.committer.log.segments)


@pytest.mark.integration
@pytest.mark.parametrize("inside", ["a file", "a snapshot"])
def test_non_empty_target_is_rejected_and_left_unchanged(
    world: RestartableBroker, channel: Channel, tmp_path: Path, inside: str
) -> None:
    if inside == "a file":
        (tmp_path / "file").write_text("mine")
    else:
        world.broker.snapshot(tmp_path)
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    with pytest.raises(FileExistsError, match="is not empty"):
        world.broker.snapshot(tmp_path)
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == before


@pytest.mark.integration
def test_snapshot_fails_while_the_log_cannot_be_written(
    world: RestartableBroker, channel: Channel, tmp_path: Path
) -> None:
    world.broker.sync()
    channel.publish("", "c", b"m", PERSISTENT)
    world.files.fail(kinds={"sync", "create"}, times=None)
    with pytest.raises(LogError, match="snapshot while the data directory cannot be written"):
        world.broker.snapshot(tmp_path / "copy")
    assert not (tmp_path / "copy").exists()
    world.files.heal()


@pytest.mark.integration
def test_snapshot_after_a_failed_write_is_complete(
    world: RestartableBroker, channel: Channel, tmp_path: Path
) -> None:
    world.broker.sync()
    channel.publish("", "c", b"m", PERSISTENT)
    world.files.fail(kinds={"sync"}, code=errno.EIO)
    with pytest.raises(LogError):
        world.broker.snapshot(tmp_path / "none")
    world.broker.snapshot(tmp_path / "copy")
    with Broker(data=tmp_path / "copy", clock=world.clock) as copy:
        assert durable_state(copy) == durable_state(world.broker)


def test_unfinished_snapshot_is_not_mistaken_for_a_complete_one(
    world: RestartableBroker, channel: Channel, tmp_path: Path
) -> None:
    world.checkpoint()
    world.files.fail(at=2, kinds={"read"}, code=errno.EIO)
    with pytest.raises(OSError):  # noqa: PT011 -- any
        world.broker.snapshot(tmp_path)
    assert not any(is_checkpoint(path.name) for path in tmp_path.iterdir())
    world.broker.sync()


@pytest.mark.integration
def test_snapshot_is_consistent_while_publishing_continues(tmp_path: Path) -> None:
    """Every message is routed to both queues, so a snapshot has it in both or in neither."""
    with Broker(data=tmp_path / "log", segment_size=4096) as broker:
        channel = broker.connect().channel()
        for name in ("a", "b"):
            channel.declare_queue(name, durable=True)
            channel.bind_queue(name, "amq.fanout")
        ended, published = threading.Event(), threading.Event()

        def publish() -> None:
            mine = broker.connect().channel()
            while not ended.wait(0.001):
                for _ in range(20):
                    mine.publish("amq.fanout", "", b"m", PERSISTENT)
                published.set()

        thread = threading.Thread(target=publish)
        thread.start()
        try:
            for number in range(3):
                published.clear()
                assert published.wait(30)
                broker.snapshot(tmp_path / str(number))
        finally:
            ended.set()
            thread.join()
    counts = []
    for number in range(3):
        with Broker(data=tmp_path / str(number)) as copy:
            a, b = (copy.vhosts["/"].queues[name].message_count for name in ("a", "b"))
            assert a == b
            counts.append(a)
    assert counts == sorted(counts)
    assert counts[0] >= 20


@pytest.mark.integration
def test_broker_opened_from_a_snapshot_is_independent_of_the_original(
    world: RestartableBroker, clock: ManualClock, channel: Channel, tmp_path: Path
) -> None:
    world.broker.snapshot(tmp_path)
    with Broker(data=tmp_path, clock=clock) as copy:
        copy.connect().channel().publish("", "c", b"m", PERSISTENT)
        assert copy.vhosts["/"].queues["c"].message_count == 601
    assert world.count("c") == 600
