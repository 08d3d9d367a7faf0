"""The disk reserve, limits and admission, on a simulated disk that another program fills."""

import pytest

from faulty import FaultyFiles
from minibroker import Broker
from minibroker.errors import LogCorrupt, PublisherBlocked, PublisherRefused

from ...broker.durable_state import assert_usage_counts
from ...broker.restarts import PERSISTENT, RestartableBroker, persistent

CAPACITY = 2 << 20
TO_TARGET = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target"}


@pytest.fixture
def world(clock):
    world = RestartableBroker(clock, FaultyFiles(capacity=CAPACITY), segment_size=64 << 20)
    world.channel().declare_queue("target", durable=True)
    yield world
    world.close()


def fill(world):
    world.files.capacity -= world.files.free()


def publish(world, queue, count, size, exchange="", properties=PERSISTENT):
    channel, bodies = world.channel(), [str(number).ljust(size) for number in range(count)]
    for body in bodies:
        channel.publish(exchange, queue, body.encode(), properties, timeout=0)
    world.broker.sync()
    return bodies


@pytest.mark.integration
def test_acks_larger_than_the_reserve_fit_while_all_free_space_is_taken(world):
    publish(world, "target", 8000, 0)
    world.close()
    fill(world)
    channel = world.channel()
    while found := channel.get("target"):
        assert world.broker.write_out() is None
        channel.ack(found.entry.tag)
        assert world.broker.write_out() is None
        fill(world)
    world.crash()
    assert world.count("target") == 0


def store_messages_that_will_move(world, source):
    channel = world.channel()
    if source == "delayed":
        arguments = {"x-delayed-type": "fanout"}
        channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
        channel.bind_queue("target", "later")
        return publish(world, "", 100, 7000, "later", persistent(headers={"x-delay": 1000}))
    arguments = {"x-queue-type": source, "x-message-ttl": 1000, **TO_TARGET}
    channel.declare_queue("source", durable=True, arguments=arguments)
    return publish(world, "source", 100, 7000)


@pytest.mark.parametrize("source", ["classic", "quorum", "delayed"])
def test_messages_that_come_due_on_a_full_disk_wait_for_space(world, clock, source):
    bodies = store_messages_that_will_move(world, source)
    world.close()
    fill(world)
    clock.advance("1s")
    assert 0 < world.count("target") < len(bodies)
    taken = world.drained("target")
    world.restart()
    world.files.capacity = CAPACITY
    world.writer.check_space()
    clock.advance("1s")
    assert taken + world.drained("target") == bodies
    world.broker.sync()
    assert_usage_counts(world.broker)


def test_purge_discards_the_messages_that_wait_to_be_dead_lettered(world, clock):
    bodies = store_messages_that_will_move(world, "classic")
    world.close()
    fill(world)
    clock.advance("1s")
    moved = world.count("target")
    assert world.channel().purge_queue("source") == len(bodies) - moved
    world.restart()
    assert world.count("target") == moved


def test_transaction_is_blocked_before_it_outgrows_the_disk(world):
    channel = world.channel()
    channel.tx_select()
    fill(world)
    with pytest.raises(PublisherBlocked, match="the disk is full"):
        [channel.publish("", "target", bytes(10_000), PERSISTENT, timeout=0) for _ in range(100)]
    channel.tx_commit()


def test_transient_messages_are_blocked_once_they_would_be_paged_out(world):
    world.broker.require_disk_limits(disk_free_limit=CAPACITY)
    channel = world.channel()
    with pytest.raises(PublisherBlocked, match="disk_free_limit"):
        [channel.publish("", "target", b"", timeout=0) for _ in range(1000)]
    assert world.count("target") == 512


def test_message_larger_than_the_limit_is_rejected_without_waiting(world):
    world.broker.require_disk_limits("1MB")
    with pytest.raises(PublisherRefused, match="disk_limit of 1000000"):
        world.channel().publish("", "target", bytes(1_000_000), PERSISTENT)
    assert world.broker.blocked is None


@pytest.mark.parametrize("value", [0, -1, 1000, True, "much", "10%"])
def test_invalid_limit_is_rejected_before_the_directory_is_created(tmp_path, value):
    with pytest.raises(ValueError, match="disk_limit"):
        Broker(data=tmp_path / "data", disk_limit=value)
    assert not list(tmp_path.iterdir())


def test_limit_without_a_data_directory_is_rejected():
    with pytest.raises(ValueError, match="require a data directory: pass data="):
        Broker(disk_limit="1 gib")


@pytest.mark.integration
def test_corruption_is_detected_after_closing_without_a_checkpoint(world, clock):
    publish(world, "target", 3000, 0)
    world.restart()
    world.channel().publish("", "target", b"last message", PERSISTENT)
    world.close()
    files, last = world.files, max(each for each in world.files.list() if "segment" in each)
    file = files.open(last)
    file.write(file.read(0, CAPACITY).index(b"last message"), b"?")
    file.close()
    with pytest.raises(LogCorrupt):
        Broker(data=files, clock=clock)


def test_subtasks_can_exceed_a_limit_only_slightly(world):
    world.broker.require_disk_limits("1MB", CAPACITY)
    subtask = persistent(headers={"task": "step", "parent_id": "1"})
    with pytest.raises(PublisherBlocked):
        publish(world, "target", 100, 10_000, properties=subtask)
    assert 0 < world.count("target") < 10


def test_move_on_a_full_disk_reports_the_messages_that_do_not_fit(world):
    bodies = store_messages_that_will_move(world, "classic")
    world.close()
    fill(world)
    moved = world.broker.contents.move("source", "target")
    assert moved.count > 0
    assert moved.left == {"the disk is full": len(bodies) - moved.count}
