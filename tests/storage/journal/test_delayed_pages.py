"""A durable delayed exchange pages its messages out, and they behave like those in memory."""

from __future__ import annotations

import random
from itertools import islice

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.errors import InternalError
from minibroker.model.exchanges import schedule
from minibroker.storage.journal import restore_delayed
from minibroker.storage.journal.reader import MessageReader

from ...broker.durable_state import assert_usage_counts
from ...broker.restarts import persistent


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(schedule, "IN_MEMORY_ENTRIES", 6)
    monkeypatch.setattr(schedule, "PAGE_ENTRIES", 4)
    monkeypatch.setattr(schedule, "SEARCH_BATCH", 2)
    monkeypatch.setattr(restore_delayed, "PAGE_ENTRIES", 4)


@pytest.fixture
def reads(monkeypatch):
    """The positions of the messages that are read from the log."""
    found, read = [], MessageReader.read

    def counted(self, positions, store_id):
        found.extend(positions)
        return read(self, positions, store_id)

    monkeypatch.setattr(MessageReader, "read", counted)
    return found


def declare(channel):
    channel.declare_queue("q", durable=True)
    arguments = {"x-delayed-type": "fanout"}
    channel.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    channel.bind_queue("q", "later")
    return channel


def hold(channel, delays):
    for number, delay in enumerate(delays):
        properties = persistent(message_id=str(number), headers={"x-delay": delay})
        channel.publish("later", "", b"%d" % number, properties)


def later(broker):
    return broker.vhosts["/"].exchanges["later"]


@pytest.mark.parametrize("seed", range(4))
def test_messages_are_released_listed_and_cancelled_by_due_time(world, seed):
    chance, expected, due_so_far = random.Random(seed), [], []
    channel = declare(world.channel())
    for number in range(400):
        step, now = chance.random(), world.clock.now()
        if step < 0.7:
            delay, mode = chance.randrange(1, 40) * 1000, chance.choice([1, 2, 2, 2])
            properties = Properties(
                delivery_mode=mode, message_id=str(number % 150), headers={"x-delay": delay}
            )
            channel.publish("later", "", b"%d" % number, properties)
            expected = sorted([*expected, (now + delay, number, mode)])
        elif step < 0.8:
            world.broker.sync()
        elif step < 0.86 and expected:
            chosen = chance.choice(expected)[1] % 150
            left = [each for each in expected if each[1] % 150 != chosen]
            removed = sum(later(world.broker).discard_by_id(str(chosen)))
            assert removed == len(expected) - len(left)
            expected = left
        elif step < 0.93:
            world.clock.advance(2)
            due_so_far = [each for each in expected if each[0] <= now + 2000]
            expected = expected[len(due_so_far) :]
            assert world.drained("q") == [str(each[1]) for each in due_so_far]
        elif step < 0.96:
            world.checkpoint()
            world.compact()
        else:
            world.broker.sync()
            world.crash() if chance.random() < 0.6 else world.restart()
            expected, channel = [each for each in expected if each[2] == 2], world.channel()
        if number % 10 == 0:
            held = later(world.broker).all_held()
            assert [(each.due, int(each.message.body)) for each in held] == [
                each[:2] for each in expected
            ]
            for at in range(0, len(held), 9):
                rest = islice(later(world.broker).held_from(*held[at][:2]), 3)
                assert [each[:2] for each in rest] == [each[:2] for each in held[at : at + 3]]
    world.broker.sync()
    assert_usage_counts(world.broker)


@pytest.mark.parametrize("crashed", [False, True])
def test_a_backlog_is_neither_kept_in_memory_nor_read_on_opening(world, reads, crashed):
    hold(declare(world.channel()), range(200_000, 100_000, -1000))
    world.broker.sync()
    assert len(later(world.broker).schedule.in_memory) <= 6
    world.checkpoint()
    world.clock.advance(110)
    assert len(world.drained("q")) == 10
    world.broker.sync()
    reads.clear()
    exchange = later(world.crash() if crashed else world.restart())
    assert exchange.held == 90
    assert len(reads) <= 6


def test_cancelling_reads_only_the_matching_message(world, reads):
    hold(declare(world.channel()), [1000] * 100)
    exchange = later(world.restart())
    reads.clear()
    assert [sum(exchange.discard_by_id(each)) for each in ("40", "40", "other")] == [1, 0, 0]
    assert len(reads) == 1


def test_a_search_finds_a_message_that_is_paged_out_between_its_steps(world):
    hold(declare(world.channel()), [1000] * 40)
    steps = later(world.broker).discard_by_id("20")
    assert next(steps) == 0
    world.broker.sync()
    assert sum(steps) == 1


def test_a_cancelled_retry_that_waited_for_disk_space_does_not_return_after_a_crash(
    world, monkeypatch
):
    channel = declare(world.channel())
    route = {"x-message-ttl": 1000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    channel.declare_queue("q.retry.1s", durable=True, arguments=route)
    for name in "ab":
        channel.publish("", "q.retry.1s", name.encode(), persistent(message_id=name))
    with monkeypatch.context() as patch:
        patch.setattr("minibroker.model.dead_letter.has_space_to_copy", lambda *_: False)
        world.clock.advance(1)
        assert world.broker.contents.cancel_job("q", "a")
        world.broker.sync()
    world.crash()
    world.clock.advance(1)
    assert world.drained("q") == ["b"]


def test_deleting_the_exchange_frees_its_pages(world):
    channel = declare(world.channel())
    hold(channel, [1000] * 40)
    world.broker.sync()
    channel.delete_exchange("later")
    world.broker.sync()
    assert world.committer.log.live_entries == world.committer.log.live_bytes == 0


def test_an_unreadable_message_is_released_once_it_can_be_read(world, monkeypatch):
    hold(declare(world.channel()), [1000] * 20)
    world.restart()

    def fail(*_):
        raise OSError("bad sector")

    with monkeypatch.context() as patch:
        patch.setattr(MessageReader, "read", fail)
        with pytest.raises(InternalError, match=r"'later'.*bad sector"):
            world.clock.advance(5)
        world.clock.advance(5)  # The error is reported only once.
    world.clock.advance(1)
    assert world.drained("q") == list(map(str, range(20)))


def test_a_message_that_a_queue_has_already_settled_is_stored_for_the_exchange(world):
    channel = declare(world.channel())
    channel.declare_queue("full", durable=True, arguments={"x-max-length": 0})
    channel.bind_queue("full", "amq.fanout")
    channel.bind_exchange("later", "amq.fanout")
    for number in range(20):
        channel.publish("amq.fanout", "", b"%d" % number, persistent(headers={"x-delay": 1000}))
    world.restart()
    world.clock.advance(1)
    assert world.drained("q") == list(map(str, range(20)))


def test_the_history_follows_a_message_through_its_page(tmp_path):
    clock = ManualClock()
    with Broker(data=tmp_path, clock=clock, history=100) as broker:
        hold(declare(broker.connect().channel()), [1000] * 20)
        broker.sync()
        assert sum(later(broker).discard_by_id("1")) == 1
        clock.advance(1)
        broker._message_history.catch_up()
        first, second, *_ = broker._message_history.trails.values()
    assert [step.what for step in first.steps] == ["published", "released", "entered"]
    assert "cancelled while exchange 'later' was delaying it" in second.steps[-1].text
