"""The life cycle of a broker's log, from opening to closing."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
import threading
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from faulty import FaultyFiles
from minibroker import Broker
from minibroker.errors import ConnectionForced, InternalError, LogCorrupt, LogError, LogLocked
from minibroker.model.timers import Timers
from minibroker.storage.commit import DurabilityOptions
from minibroker.storage.journal import checkpoint as checkpoints

from ...broker.restarts import PERSISTENT, RestartableBroker
from ...support.waiting import TIMEOUT

if TYPE_CHECKING:
    from pathlib import Path

    from minibroker import ManualClock
    from minibroker.model.channel import Channel


@pytest.fixture
def channel(world: RestartableBroker) -> Channel:
    """Declare the durable queue `q` with one message, and return the channel."""
    channel = world.channel()
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"m", PERSISTENT)
    return channel


# -- settings


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"fsync": "sometimes"}, "fsync must be .* not 'sometimes'"),
        ({"compress": "zip"}, "compress must be 'lz4' or None, not 'zip'"),
        ({"segment_size": 4095}, "segment_size must be between 4096 and .* not 4095"),
        ({"segment_size": (1 << 31) + 1}, "segment_size must be between 4096"),
    ],
)
def test_invalid_setting_is_rejected_before_opening(
    tmp_path: Path, clock: ManualClock, options: dict[str, object], text: str
) -> None:
    with pytest.raises(ValueError, match=text):
        Broker(data=tmp_path / "log", clock=clock, **options)  # type: ignore[arg-type]  # invalid
    assert not (tmp_path / "log").exists()


def test_the_largest_and_the_smallest_segments_are_allowed() -> None:
    for size in (4096, 1 << 31):
        assert DurabilityOptions(segment_size=size).segment_size == size


# -- opening


def test_directory_is_created_and_may_be_a_string(tmp_path: Path, clock: ManualClock) -> None:
    path = tmp_path / "a" / "b"
    with Broker(data=str(path), clock=clock) as broker:
        broker.connect().channel().declare_queue("q", durable=True)
    assert (path / "lock").exists()
    with Broker(data=path, clock=clock) as broker:
        assert "q" in broker.vhosts["/"].queues


def with_required_methods(files, **optional):
    """Return a file system that inherits nothing, and has only the given optional methods."""

    def plain(file):
        names = "read", "write", "sync", "resize", "close"
        return SimpleNamespace(**{name: getattr(file, name) for name in names})

    return SimpleNamespace(
        list=files.list,
        open=lambda name: plain(files.open(name)),
        create=lambda name: plain(files.create(name)),
        rename=files.rename,
        delete=files.delete,
        **optional,
    )


def test_file_system_needs_only_the_required_methods(clock: ManualClock) -> None:
    data, large = with_required_methods(FaultyFiles()), os.urandom(1 << 20)
    with Broker(clock=clock, data=data) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        channel.publish("", "q", large, PERSISTENT)
        broker.sync()
        assert broker.directory_is_in_place()
        assert data.list()["reserve"] > 0
    with Broker(clock=clock, data=data) as broker:
        assert broker.connect().channel().get("q").entry.message.body == large


def test_optional_method_of_a_file_system_replaces_the_default(clock: ManualClock) -> None:
    data = with_required_methods(FaultyFiles(), free=lambda: 1 << 20)
    with Broker(clock=clock, data=data):
        assert data.list()["reserve"] < 1 << 20


def test_a_directory_has_one_broker_at_a_time(tmp_path: Path, clock: ManualClock) -> None:
    with Broker(data=tmp_path, clock=clock) as broker:
        with pytest.raises(LogLocked, match="is open in this process"):
            Broker(data=tmp_path, clock=clock)
        assert broker.connect().channel().declare_queue("q").queue == "q"
    Broker(data=tmp_path, clock=clock).close()


def test_directory_is_released_if_opening_fails(tmp_path: Path, clock: ManualClock) -> None:
    with Broker(data=tmp_path, clock=clock) as broker:
        broker.add_vhost("v")
    (name,) = [path.name for path in tmp_path.iterdir() if path.suffix == ".checkpoint"]
    whole = (tmp_path / name).read_bytes()
    (tmp_path / name).write_bytes(whole[:-1])
    for _ in range(2):
        with pytest.raises(LogCorrupt, match=name):
            Broker(data=tmp_path, clock=clock)
    (tmp_path / name).write_bytes(whole)
    Broker(data=tmp_path, clock=clock).close()


def test_ctrl_c_during_overdue_timers_leaves_the_directory_unlocked_and_intact(
    tmp_path: Path, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Broker(data=tmp_path, clock=clock) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        channel.publish("", "q", b"overdue", PERSISTENT.replace(expiration="1000"))
        channel.publish("", "q", b"kept", PERSISTENT)
    clock.advance(2)

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(Timers, "run_next", interrupt)
        with pytest.raises(KeyboardInterrupt) as interrupted:  # keeps the stack frames alive
            Broker(data=tmp_path, clock=clock)
    with Broker(data=tmp_path, clock=clock) as broker:
        assert broker.connect().channel().get("q").entry.message.body == b"kept"
    assert interrupted.traceback


def test_broker_that_fails_to_open_runs_no_timers(clock: ManualClock) -> None:
    files = FaultyFiles({checkpoints.checkpoint_name(0): b"nonsense"})
    with pytest.raises(LogCorrupt):
        Broker(data=files, clock=clock)
    assert clock._drivers == []
    before = set(threading.enumerate())
    with pytest.raises(LogCorrupt):
        Broker(data=files)
    assert set(threading.enumerate()) <= before


def test_compression_may_be_switched_on_and_off(world: RestartableBroker, channel: Channel) -> None:
    for compress in ("lz4", None, "lz4"):
        world.channel().publish("", "q", b"x" * 10000, PERSISTENT)
        world.options["compress"] = compress
        world.restart()
    assert [len(body) for body in world.drained("q")] == [1, 10000, 10000, 10000]


def test_compressed_bodies_use_less_space(clock: ManualClock) -> None:
    sizes = []
    for compress in (None, "lz4"):
        world = RestartableBroker(clock, compress=compress)
        channel = world.channel()
        channel.declare_queue("q", durable=True)
        for _ in range(50):
            channel.publish("", "q", bytes(4000), PERSISTENT)
        world.broker.sync()
        sizes.append(world.committer.log.size)
        world.close()
    assert sizes[1] < sizes[0] / 5


# -- closing


def test_close_commits_pending_changes_regardless_of_fsync(clock: ManualClock) -> None:
    for fsync in ("always", "interval:1h", "never"):
        world = RestartableBroker(clock, fsync=fsync)
        channel = world.channel()
        channel.declare_queue("q", durable=True)
        channel.publish("", "q", b"m", PERSISTENT)
        world.close()
        world.files = world.files.after_power_cut(3)
        assert world.drained("q") == ["m"]
        world.close()


def test_closing_leaves_one_checkpoint_and_no_file_open(
    world: RestartableBroker, channel: Channel
) -> None:
    world.restart()
    world.close()
    assert len(checkpoints.find(world.files)) == 1
    assert not world.files.opened
    assert not any(name.endswith(".tmp") for name in world.files.list())


def test_close_without_changes_writes_no_new_checkpoint(
    world: RestartableBroker, channel: Channel
) -> None:
    world.close()
    before = world.files.contents()
    world.restart()
    world.close()
    assert world.files.contents() == before


def test_close_raises_on_write_failure_and_releases_the_directory(
    world: RestartableBroker, channel: Channel
) -> None:
    world.broker.sync()
    channel.publish("", "q", b"lost", PERSISTENT)
    world.files.fail(kinds={"sync"}, times=None)
    broker = world.broker
    with pytest.raises(LogError, match="confirmed messages are not affected"):
        broker.close()
    assert broker.closed
    assert not world.files.opened
    broker.close()
    world.files.heal()
    world._broker = None
    assert world.drained("q")[:1] == ["m"]


def test_operations_fail_after_close(world: RestartableBroker, channel: Channel) -> None:
    broker = world.broker
    world.close()
    with pytest.raises(ConnectionForced):
        broker.connect()
    with pytest.raises(ConnectionForced):
        broker.add_vhost("v")


# -- without a log


def test_in_memory_broker_allows_sync_but_not_snapshot(broker: Broker, tmp_path: Path) -> None:
    broker.sync()
    with pytest.raises(ValueError, match="snapshot of an in-memory broker"):
        broker.snapshot(tmp_path / "copy")


def test_system_clock_broker_has_a_commit_thread_until_it_closes(
    tmp_path: Path,
) -> None:
    with Broker(data=tmp_path) as broker:
        connection = broker.connect()
        channel = connection.channel()
        channel.declare_queue("q", durable=True)
        channel.confirm_select()
        channel.publish("", "q", b"m", PERSISTENT)
        connection.drain(30)
        broker.sync()
        assert "minibroker-log" in {thread.name for thread in threading.enumerate()}
    assert "minibroker-log" not in {thread.name for thread in threading.enumerate()}
    with Broker(data=tmp_path) as broker:
        assert broker.vhosts["/"].queues["q"].message_count == 1


def test_sync_raises_on_write_failure(world: RestartableBroker, channel: Channel) -> None:
    world.files.fail(kinds={"sync"}, code=errno.EIO)
    with pytest.raises(InternalError, match="the data directory cannot be written"):
        world.broker.sync()
    world.broker.sync()


@pytest.mark.integration
def test_a_program_that_ends_without_closing_its_broker_loses_nothing(tmp_path: Path) -> None:
    script = f"""
from minibroker import Broker, Properties
channel = Broker(data={str(tmp_path)!r}).connect().channel()
channel.declare_queue("q", durable=True)
channel.publish("", "q", b"last words", Properties(delivery_mode=2))
"""
    subprocess.run([sys.executable, "-c", script], check=True)
    assert any(name.suffix == ".checkpoint" for name in tmp_path.iterdir())
    with Broker(data=tmp_path) as broker:
        assert broker.vhosts["/"].queues["q"].message_count == 1


def test_close_raises_if_the_log_was_aborted(world: RestartableBroker, channel: Channel) -> None:
    world.writer.abort(ValueError("a bug"))
    with pytest.raises(LogError, match="because storage had failed: ValueError: a bug"):
        world.broker.close()


def test_directory_path_may_be_bytes(tmp_path: Path, clock: ManualClock) -> None:
    log, copy = os.fsencode(tmp_path / "log"), os.fsencode(tmp_path / "copy")
    with Broker(data=log, clock=clock) as broker:  # type: ignore[arg-type]  # see the log's types
        broker.connect().channel().declare_queue("q", durable=True)
        broker.snapshot(copy)  # type: ignore[arg-type]  # as above
    for directory in (tmp_path / "log", tmp_path / "copy"):
        with Broker(data=directory, clock=clock) as again:
            assert "q" in again.vhosts["/"].queues


def test_publishers_are_blocked_while_a_fork_waits_for_a_commit(
    world: RestartableBroker, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate, log = world.broker._model.flow_control, world.committer.log
    waited: list[bool] = []
    sync = log.sync
    monkeypatch.setattr(log, "sync", lambda end: (waited.append(gate.blocked), sync(end)))
    world.committer.wait_with_publishers_blocked()
    assert waited == [True]
    assert not gate.blocked
    assert not log.unsynced


FORK = """
import os, sys
from minibroker import Broker, Properties
from minibroker.errors import BrokerElsewhere
broker = Broker(data=sys.argv[1])
channel = broker.connect().channel()
channel.declare_queue("q", durable=True)
broker.sync()
to_child, from_parent = os.pipe()
to_parent, from_child = os.pipe()
if not os.fork():
    try:
        channel.publish("", "q", b"not here", Properties(delivery_mode=2))
    except BrokerElsewhere:
        broker.close()
        os.write(from_child, b"refused")
    os.read(to_child, 1)
    os._exit(0)
assert os.read(to_parent, 7) == b"refused"
channel.publish("", "q", b"here", Properties(delivery_mode=2))
broker.close()
with Broker(data=sys.argv[1]) as again:  # although the child is still there
    assert again.vhosts["/"].queues["q"].message_count == 1
os.write(from_parent, b"!")
os.wait()
"""


@pytest.mark.integration
@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork here")
def test_a_forked_child_writes_nothing_and_keeps_no_lock(tmp_path: Path) -> None:
    command = [sys.executable, "-W", "ignore", "-c", FORK, str(tmp_path)]
    subprocess.run(command, check=True, timeout=TIMEOUT)


def test_closed_broker_does_not_touch_the_next_brokers_directory(tmp_path: Path) -> None:
    data = tmp_path / "log"
    with Broker(data=data) as first:
        first.connect().channel().declare_queue("q", durable=True)
    names = sorted(data.iterdir())
    first.sync()
    first.write_out()
    assert sorted(data.iterdir()) == names
    with Broker(data=data) as second:
        second.connect().channel().publish("", "q", b"confirmed", PERSISTENT)
        second.sync()
        with pytest.raises(LogError, match="cannot take a snapshot of a closed broker"):
            first.snapshot(tmp_path / "copy")
    with Broker(data=data) as third:
        assert third.connect().channel().get("q").entry.message.body == b"confirmed"


@pytest.mark.parametrize("is_there", [False, True], ids=["nothing", "one of the same name"])
def test_relative_directory_is_unaffected_by_chdir(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clock: ManualClock, is_there: bool
) -> None:
    (tmp_path / "elsewhere" / ("log" if is_there else "")).mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    with Broker(data="log", segment_size=4096, clock=clock) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        monkeypatch.chdir("elsewhere")
        for _ in range(3):
            channel.publish("", "q", bytes(4096), PERSISTENT)
            broker.sync()
        assert broker.directory == str(tmp_path / "log")
    with Broker(data=tmp_path / "log") as broker:
        assert broker.connect().channel().declare_queue("q", passive=True).message_count == 3
