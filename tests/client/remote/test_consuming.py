"""Consuming, getting and counting messages on a backend."""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import BasicQos, QueueDeclare, QueueDelete, QueuePurge
from minibroker_client import exceptions
from minibroker_client.remote import remote_queue
from minibroker_client.remote.remote_connection import (
    MAX_POLL_INTERVAL,
    MIN_POLL_INTERVAL,
    TOPOLOGY_REFRESH_INTERVAL,
)

from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeSide

    Opened = Callable[..., FakeSide]

SLEEPLESS = replace(FEATURES, wake_up=False)


def test_messages_are_delivered_in_order(side: FakeSide) -> None:
    for number in range(5):
        side.publish("q", b"%d" % number)
    side.consume()
    assert side.drain_all() == [b"0", b"1", b"2", b"3", b"4"]


def test_the_queues_of_all_consumers_are_leased_in_one_call(side: FakeSide) -> None:
    side.channel.call(QueueDeclare("r"))
    side.channel.call(BasicQos(prefetch_count=2))
    side.consume("q")
    side.consume("r")
    side.hurry("q")
    side.hurry("r")
    side.driver.calls.clear()
    side.drain_all()
    assert side.driver.taken("lease") == [("lease", ("q", 2), ("r", 2))]


def test_draining_first_sends_pending_publishes_and_acks(side: FakeSide) -> None:
    side.hold(1)
    side.confirm()
    side.publish("q", b"new")
    side.channel.ack(1)
    assert side.drain_all() == [b"new"]
    names = [call[0] for call in side.driver.taken("put", "ack", "lease")]
    assert names[:3] == ["put", "ack", "lease"]


def test_polling_backs_off_while_no_message_arrives(opened: Opened, clock: Clock) -> None:
    side = opened(SLEEPLESS)
    side.channel.call(QueueDeclare("q"))
    side.consume()
    with pytest.raises(TimeoutError):
        side.connection.drain(2)
    doubled = [MIN_POLL_INTERVAL * 2**step for step in range(6)]
    assert clock.slept[:6] == pytest.approx(doubled)
    assert max(clock.slept) == MAX_POLL_INTERVAL
    assert sum(clock.slept) == pytest.approx(2)


def test_a_message_resets_the_polling_interval(opened: Opened, clock: Clock) -> None:
    side = opened(SLEEPLESS)
    side.channel.call(QueueDeclare("q"))
    side.consume()
    with pytest.raises(TimeoutError):
        side.connection.drain(1)
    side.publish("q")
    assert side.drain_all() == [b"hello"]
    clock.slept.clear()
    with pytest.raises(TimeoutError):
        side.connection.drain(0.02)
    assert clock.slept[0] == MIN_POLL_INTERVAL


def test_a_blocking_backend_is_not_polled_with_sleeps(side: FakeSide, clock: Clock) -> None:
    def time_passes() -> None:
        clock.seconds += 1

    side.consume()
    side.driver.before["lease"] = time_passes
    with pytest.raises(TimeoutError):
        side.connection.drain(1)
    assert clock.slept == []


def test_a_lease_call_waits_at_most_longest_wait(
    opened: Opened, monkeypatch: pytest.MonkeyPatch, clock: Clock
) -> None:
    side = opened(replace(FEATURES, longest_wait=3.0))
    side.channel.call(QueueDeclare("q"))
    side.consume()
    waits: list[float] = []

    def lease(wanted: Any, wait: float) -> list[Any]:
        waits.append(wait)
        clock.seconds += wait
        return []

    monkeypatch.setattr(side.driver, "lease", lease)
    with pytest.raises(TimeoutError):
        side.connection.drain(7)
    assert waits == pytest.approx([3, 3, 1])


def test_without_consumers_draining_waits_for_events_from_other_threads(
    side: FakeSide, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun = threading.Event()
    tags: list[str] = []

    def consume_and_delete() -> None:
        begun.wait(10)
        with side.remote.lock:  # the waiting thread has released it
            tags.append(side.consume())
            side.channel.call(QueueDelete("q"))

    thread = threading.Thread(target=consume_and_delete)
    thread.start()
    before = side.remote._wait_for_credit

    def wait(seconds: float) -> None:
        begun.set()
        before(10.0)

    monkeypatch.setattr(side.remote, "_wait_for_credit", wait)  # because the clock is manual
    side.connection.drain(1)
    thread.join(10)
    assert side.cancelled == tags


def test_a_message_that_is_not_due_is_requeued_until_then(
    side: FakeSide, system: FakeBackend, clock: Clock
) -> None:
    side.publish("q", b"later")
    side.publish("q", b"now")
    system.queues["q"][0].due = clock.time_ns() // 1_000_000 + 5000
    side.channel.call(BasicQos(prefetch_count=1))
    side.consume()
    with pytest.raises(TimeoutError):
        side.connection.drain(0)
    assert side.driver.taken("nack") == [("nack", b"later", 5000)]
    assert side.deliveries == []


def test_a_message_leased_from_a_just_deleted_queue_is_requeued(
    side: FakeSide, opened: Opened
) -> None:
    other = opened()
    side.publish("q")
    side.consume()
    kept = list(side.driver.system.queues["q"])

    def delete() -> None:
        other.channel.call(QueueDelete("q"))
        side.remote.refresh(force=True)
        side.driver.system.queues["q"] = kept  # the message was in transit

    side.driver.before["lease"] = delete
    assert side.drain_all() == []
    assert side.driver.taken("nack") == [("nack", b"hello")]
    assert side.remote.held == {}


def test_taking_events_keeps_deliveries_and_their_order(side: FakeSide) -> None:
    for number in range(3):
        side.publish("q", b"%d" % number)
    side.confirm()
    side.consume()
    side.connection.drain(0)
    number = side.publish("q", b"3")
    side.remote.flush()
    link: Any = side.connection
    link.reader.handle_events()
    assert len(side.deliveries) == 1
    assert side.channel.unconfirmed == 0
    assert side.channel.confirmed(number)
    assert side.drain_all() == [b"1", b"2", b"3"]


def test_fetched_messages_stay_queued_until_dispatched(side: FakeSide) -> None:
    link: Any = side.connection
    side.publish("q")
    assert not link.has_consumers
    side.consume()
    assert link.has_consumers
    link.fetch(0.0)
    assert side.deliveries == []
    assert link.dispatch_one()
    assert [each.message.body for each in side.deliveries] == [b"hello"]
    assert not link.dispatch_one()


def test_fetching_sends_pending_acks(side: FakeSide, system: FakeBackend) -> None:
    link: Any = side.connection
    side.publish("q", b"1")
    side.publish("q", b"2")
    side.consume()
    side.drain_all()
    side.channel.ack(1)
    link.fetch(0.0)
    assert len(system.queues["q"]) == 1


def test_there_is_no_heartbeat_to_miss(side: FakeSide) -> None:
    side.driver.calls.clear()
    side.connection.heartbeat_check()
    assert side.driver.calls == []


def test_get_requests_the_size_only_if_the_lease_does_not_report_it(
    side: FakeSide, monkeypatch: pytest.MonkeyPatch
) -> None:
    side.channel.call(QueueDeclare("q"))
    for body in (b"1", b"2", b"3"):
        side.publish("q", body)
    driver = side.driver
    assert side.channel.get("q").message_count == 2
    lease = driver.lease
    monkeypatch.setattr(driver, "lease", lambda *what: [e._replace(left=7) for e in lease(*what)])
    monkeypatch.setattr(driver, "size", pytest.fail)
    assert side.channel.get("q").message_count == 7


def test_get_counts_a_long_queue_once_a_second_and_a_short_one_each_time(
    side: FakeSide, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote_queue, "COUNT_CACHE_THRESHOLD", 3)
    for _ in range(9):
        side.publish("q")

    def left(gets: int) -> tuple[list[int], int]:
        side.driver.calls.clear()
        counts = [side.channel.get("q").message_count for _ in range(gets)]
        return counts, len(side.driver.taken("size"))

    assert left(3) == ([8, 7, 6], 1)
    clock.seconds += 1
    assert left(2) == ([5, 4], 1)
    assert left(4) == ([3, 2, 1, 0], 4)


def test_a_previously_delivered_message_is_marked_redelivered(side: FakeSide) -> None:
    side.publish("q", b"one")
    side.consume()
    side.drain_all()
    side.channel.nack(1)
    assert side.drain_all() == [b"one"]
    assert [each.redelivered for each in side.deliveries] == [False, True]


def test_a_message_leased_for_a_just_cancelled_consumer_is_requeued(
    side: FakeSide, system: FakeBackend
) -> None:
    for number in range(3):
        side.publish("q", b"%d" % number)
    tag = side.consume()
    side.hurry()
    side.driver.before["lease"] = lambda: side.channel.cancel(tag)
    assert side.drain_all() == []
    assert system.bodies("q") == [b"0", b"1", b"2"]
    assert side.driver.taken("nack") == [("nack", b"0", b"1", b"2")]


def test_size_and_purge_come_from_the_backend(side: FakeSide, system: FakeBackend) -> None:
    for _ in range(3):
        side.publish("q")
    assert side.channel.get("q") is not None
    assert side.channel.call(QueueDeclare("q", passive=True)).message_count == 2
    assert side.channel.call(QueuePurge("q")).message_count == 2
    assert len(system.queues["q"]) == 1


def test_a_deleted_queue_causes_no_backend_calls(side: FakeSide) -> None:
    queue: Any = side.remote.vhost.queues["q"]
    side.channel.call(QueueDelete("q"))
    side.driver.calls.clear()
    assert (queue.message_count, queue.purge()) == (0, 0)
    assert side.driver.calls == []
    with pytest.raises(exceptions.NotFound):
        side.channel.get("q")


def test_a_connection_without_consumers_makes_no_backend_calls_while_waiting(
    side: FakeSide, clock: Clock
) -> None:
    side.driver.calls.clear()
    clock.seconds += TOPOLOGY_REFRESH_INTERVAL
    side.drain_all()
    assert side.driver.calls == []
