"""Queues that drop their oldest messages at the `disk_limit`."""

from contextlib import closing

import pytest

from faulty import FaultyFiles
from minibroker import Broker
from minibroker.errors import PublisherBlocked

from ...broker.durable_state import assert_usage_counts
from ...broker.restarts import PERSISTENT, RestartableBroker, persistent

LIMIT = 1_000_000
USABLE = 680_000
"""The part of the limit that is not set aside for acks and compaction."""
TO_DEAD = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


@pytest.fixture
def world(clock):
    world = RestartableBroker(clock, FaultyFiles(), segment_size=64 << 20)
    world.channel().declare_queue("orders", durable=True)
    yield world
    world.close()


def start(world, **arguments):
    world.channel().declare_queue("readings", durable=True, arguments=arguments)
    world.broker.require_disk_limits(LIMIT, drop_oldest="readings")


def publish(world, queues, numbers, size, properties=PERSISTENT):
    channel = world.channel()
    for number in numbers:
        body = (b"%d" % number).ljust(size)
        channel.publish("", queues[number % len(queues)], body, properties, timeout=0)
    world.broker.sync()


def numbers_in(world, queue):
    return [int(body) for body in world.drained(queue)]


@pytest.mark.parametrize(
    ("kind", "size", "count", "least"),
    [
        ("classic", 5000, 300, 100),
        ("quorum", 5000, 300, 100),
        ("classic", 200_000, 8, 2),
        pytest.param("classic", 5, 15_000, 4500, marks=pytest.mark.integration),
    ],
)
def test_newest_messages_are_kept_and_drops_are_counted(world, caplog, kind, size, count, least):
    start(world, **{"x-queue-type": kind})
    publish(world, ["readings"], range(count), size)
    assert sum(world.files.list().values()) <= LIMIT
    assert_usage_counts(world.broker)
    dropped = world.broker._model.deaths[kind, "maxlen", None]
    assert 0 < dropped <= count - least
    world.restart()
    assert numbers_in(world, "readings") == list(range(dropped, count))
    logged = [each.args[0] for each in caplog.records if "oldest messages" in each.msg]
    assert (sum(logged), len(logged) <= 2) == (dropped, True)


def test_space_is_freed_in_segments_that_mostly_hold_another_queue(world):
    start(world)
    publish(world, ["readings", "orders", "orders"], range(150), 5000)
    assert numbers_in(world, "orders") == [each for each in range(150) if each % 3]
    assert numbers_in(world, "readings")[-15:] == list(range(105, 150, 3))


def test_space_of_unsynced_acks_is_reclaimed_before_anything_is_dropped(clock):
    with closing(
        RestartableBroker(clock, FaultyFiles(), fsync="never", segment_size=64 << 20)
    ) as world:
        world.channel().declare_queue("orders", durable=True)
        start(world)
        publish(world, ["readings"], range(20), 5000)
        for count in (101, 1):  # in a new segment, the next commit needs no fsync
            publish(world, ["orders"], range(count), 5000)
        channel = world.channel()
        channel.purge_queue("orders")
        for _ in range(2):
            channel.publish("", "readings", bytes(5000), PERSISTENT)
        world.broker._durability.committer.commit()
        assert world.count("readings") == 22


def test_backlog_from_before_the_limit_is_only_cut_to_size(world):
    world.channel().declare_queue("readings", durable=True)
    publish(world, ["readings"], range(300), 5000)
    start(world)
    publish(world, ["readings"], [300], 5000)
    assert USABLE * 3 // 4 < 5000 * world.count("readings") < USABLE


def test_oldest_messages_are_dropped_whatever_their_priority(world):
    start(world, **{"x-max-priority": 5})
    publish(world, ["readings"], range(100), 5000)
    publish(world, ["readings"], range(100, 150), 5000, persistent(priority=5))
    kept = sorted(numbers_in(world, "readings"))
    assert kept == list(range(kept[0], 150))
    assert 0 < kept[0] < 100


@pytest.mark.parametrize(
    "dead", [{"auto_delete": True, "exclusive": True}, {"arguments": {"x-max-length": 5}}]
)
def test_dropped_messages_are_dead_lettered(world, dead):
    channel = world.channel()
    channel.declare_queue("dead", durable="arguments" in dead, **dead)
    start(world, **TO_DEAD)
    publish(world, ["readings"], range(200), 5000)
    letters = [each.entry.message for each in iter(lambda: channel.get("dead", True), None)]
    assert {each.headers["x-first-death-reason"] for each in letters} == {"maxlen"}
    assert int(letters[-1].body) + 1 == numbers_in(world, "readings")[0]


def test_dead_letters_in_the_same_directory_stop_the_drops(world, caplog):
    world.channel().declare_queue("dead", durable=True)
    start(world, **TO_DEAD)
    with pytest.raises(PublisherBlocked, match="cannot help: the dead letters of 'readings'"):
        publish(world, ["readings"], range(200), 5000)
    assert 0 < world.count("dead") < 10
    assert caplog.text.count("drop_oldest cannot free any space") == 1


@pytest.mark.parametrize(
    ("name", "reason"),
    [("readings", "'readings' has no stored message"), ("typo", "no durable .* queue 'typo'")],
)
def test_publishers_are_blocked_if_there_is_nothing_to_drop(world, name, reason):
    world.channel().declare_queue("readings", durable=True)
    world.broker.require_disk_limits(LIMIT, drop_oldest=[name])
    with pytest.raises(PublisherBlocked, match=f"disk_limit .* cannot help: .*{reason}"):
        publish(world, ["orders"], range(200), 5000)
    assert numbers_in(world, "orders")[0] == 0


def test_nothing_is_dropped_for_a_message_that_would_still_not_fit(world):
    start(world)
    publish(world, ["orders", "orders", "readings"], range(60), 10_000)
    with pytest.raises(PublisherBlocked, match="cannot help: the message would not fit"):
        publish(world, ["orders"], [60], 450_000)
    assert world.count("readings") == 20


def test_nothing_is_dropped_while_no_publisher_needs_room(world):
    start(world)
    channel, routing = world.channel(), {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=routing)
    channel.bind_queue("readings", "later")
    for number in range(64):
        channel.publish("later", "", bytes(10_000), persistent(headers={"x-delay": 1 + number}))
        world.broker.sync()
    for _ in range(64):
        world.clock.advance("1ms")
        world.broker.sync()
    world.restart().require_disk_limits(LIMIT, drop_oldest="readings")
    world.broker.sync()
    assert world.count("readings") == 64


@pytest.mark.parametrize(
    "options",
    [{"drop_oldest": "a"}, *({"drop_oldest": each, "disk_limit": LIMIT} for each in ("", True))],
)
def test_invalid_option_is_rejected(tmp_path, options):
    with pytest.raises(ValueError, match="drop_oldest"):
        Broker(data=tmp_path, **options)
