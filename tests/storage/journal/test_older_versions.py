"""Opening data directories that earlier releases and format versions wrote before a crash."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from minibroker import Broker, ManualClock
from minibroker.errors import AccessRefused, LogVersionUnknown
from minibroker.model.queues.body_sizes import ready_sizes

from .stored_directories import unpack

RELEASES = [
    "release_0.1.0",
    "release_0.2.0",
    "release_0.3.0",
    "release_0.4.0",
    "release_0.5.0",
    "release_0.6.0",
    "release_0.7.0",
]
"""The output of write_release.py under each release. Version 0.1.0 is commit 0e21228."""


@pytest.fixture
def data(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    return unpack(request.param, tmp_path / "data")


@pytest.mark.parametrize("data", ["version_1"], indirect=True)
def test_version_1_without_passwords_opens(data: Path) -> None:
    for password in (None, "secret"):
        with Broker(data=data, clock=ManualClock(), segment_size=4096) as broker:
            user = broker.users.get("ann")
            assert (set(user.tags), user.max_connections) == ({"administrator"}, 7)
            assert set(user.permissions) == {"/", "mine"}
            assert broker.users.verify("ann", b"secret") == (password is not None)
            channel = broker.connect(user="ann").channel()
            bodies = []
            while got := channel.get("q"):
                bodies.append(got.entry.message.body)
            assert bodies == [b"body 1", b"body 2", b"body 3", b"body 4", b"after"]
            assert channel.declare_queue("s", passive=True).message_count == 1
            broker.change_password("ann", "secret")


@pytest.mark.parametrize("data", ["version_2"], indirect=True)
@pytest.mark.parametrize("right", [True, False])
def test_version_2_without_time_records_opens(data: Path, right: bool) -> None:
    clock = ManualClock()  # two messages expire in an hour, and one is delayed for two hours
    if not right:
        clock = ManualClock(0)
    for _ in range(2):  # in the old format, then as this version closed it
        with Broker(data=data, clock=clock, segment_size=4096) as broker:
            channel = broker.connect().channel()
            ready = [channel.declare_queue(name, passive=True)[1] for name in ("ttl", "dead", "s")]
            assert ready == [2, 0, 1]
    with Broker(data=data, clock=clock, segment_size=4096) as broker:
        clock.advance("59m")
        channel = broker.connect().channel()
        assert channel.declare_queue("ttl", passive=True).message_count == 2
        clock.advance("1m")
        assert channel.declare_queue("dead", passive=True).message_count == 2
    clock.advance("1h")
    with Broker(data=data, clock=clock, segment_size=4096) as broker:
        channel = broker.connect().channel()
        bodies = [channel.get("dead").entry.message.body for _ in range(3)]
        assert bodies == [b"an hour", b"an hour, too", b"two hours"]


def get_all(channel, queue: str) -> list[bytes]:
    return [got.entry.message.body for got in iter(lambda: channel.get(queue), None)]


@pytest.mark.parametrize("data", RELEASES, indirect=True)
def test_a_released_directory_keeps_its_messages(data: Path) -> None:
    for _ in range(2):  # as the release left it, then as this version closed it
        with Broker(data=data, clock=ManualClock()) as broker:
            channel = broker.connect("shop", "ann").channel()
            unacked = channel.get("classic").entry
            assert (unacked.message.body, unacked.redelivered) == (b"2", True)
            assert unacked.message.properties.headers == {"items": [2, "é"]}
            assert get_all(channel, "classic") == [b"3"]
            assert get_all(channel, "quorum") == [b"1", b"2", b"3"]
            assert get_all(channel, "priority") == [b"3", b"2", b"1"]
            assert channel.declare_queue("stream", passive=True).message_count == 3


@pytest.mark.parametrize("data", RELEASES, indirect=True)
def test_a_released_directory_keeps_its_definitions_and_deadlines(data: Path) -> None:
    clock = ManualClock()
    with Broker(data=data, clock=clock) as broker:
        assert broker.users.verify("ann", b"secret")
        assert set(broker.users.get("ann").tags) == {"monitoring"}
        assert list(broker.parameters(vhost="shop").values()) == [{"team": "sales"}]
        channel = broker.connect("shop", "ann").channel()
        with pytest.raises(AccessRefused):
            channel.declare_queue("private")
        for wait, due in (("59m", []), ("1m", [b"1", b"2", b"3"]), ("1h", [b"delayed"])):
            clock.advance(wait)
            assert get_all(channel, "late") == due
            channel.ack(0, multiple=True)
        channel.publish("orders", "order.new", b"4")
        assert get_all(channel, "classic") == [b"2", b"3", b"4"]


@pytest.mark.parametrize("data", RELEASES, indirect=True)
def test_an_older_version_recognizes_a_directory_that_this_one_has_opened(data, monkeypatch):
    with Broker(data=data, clock=ManualClock()):
        copy = shutil.copytree(data, data.with_name("copy"), ignore=shutil.ignore_patterns("lock"))
    monkeypatch.setattr("minibroker.storage.segments.segment.VERSION", 4)
    with pytest.raises(LogVersionUnknown):
        Broker(data=copy)


@pytest.mark.parametrize("data", ["version_4"], indirect=True)
def test_version_4_backlogs_are_read_once_for_their_sizes_and_due_times(data):
    """Release 0.3.0 has closed it with 700 messages in `limited`, and 700 that are delayed."""
    clock = ManualClock()
    for reads in (700, 0):
        with Broker(data=data, clock=clock) as broker:
            assert broker._durability.committer.journal.unindexed_reads == reads
            assert broker.vhosts["/"].queues["limited"].ready_bytes == 700 * 3
    with Broker(data=data, clock=clock) as broker:
        assert sum(broker.vhosts["/"].exchanges["later"].discard_by_id("350")) == 1
        clock.advance(700)
        channel, bodies = broker.connect().channel(), [b"%03d" % each for each in range(700)]
        assert get_all(channel, "limited") == bodies
        assert get_all(channel, "late") == [each for each in reversed(bodies) if each != b"350"]


@pytest.mark.parametrize("data", ["version_1", "version_2", "version_4", *RELEASES], indirect=True)
def test_older_directories_have_exact_body_sizes_after_one_reading(data: Path) -> None:
    for is_first in (True, False):
        with Broker(data=data, clock=ManualClock()) as broker:
            assert is_first or not broker._durability.committer.journal.has_new_sizes
            queues = [each for vhost in broker.vhosts.values() for each in vhost.queues.values()]
            for queue in queues:
                if queue.kind == "stream":
                    offsets = queue.offsets
                    size, entries = queue.size, map(offsets.at, range(offsets.first, offsets.next))
                else:
                    size, entries = ready_sizes(queue.ready).total, queue.ready
                assert size == sum(len(entry.message.body) for entry in entries)


def test_user_changes_survive_a_restart(tmp_path: Path) -> None:
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        for name in ("ann", "bob", "cid"):
            broker.add_user(name, password=name)
            broker.set_permissions(name)
        broker.delete_user("bob")
        broker.clear_permissions("cid")
        broker.change_password("cid", None)
    for _ in range(2):  # from the log and its checkpoint, then from a checkpoint alone
        with Broker(data=tmp_path, clock=ManualClock()) as broker:
            assert set(broker.users.by_name) == {"ann", "cid"}
            assert broker.users.verify("ann", b"ann")
            assert broker.users.get("cid").password is None
            assert broker.users.get("cid").permissions == {}
