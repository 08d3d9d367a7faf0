"""Consuming, getting and counting messages on a backend."""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import BasicQos, QueueDeclare, QueueDelete, QueuePurge
from minibroker_client import exceptions
from minibroker_client.backends.core import queue as backend_queue
from minibroker_client.backends.core.fetch_scheduler import MAX_POLL_INTERVAL, MIN_POLL_INTERVAL
from minibroker_client.backends.core.topology_cache import TOPOLOGY_REFRESH_INTERVAL

from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeClient

    OpenClient = Callable[..., FakeClient]

NO_WAKE_UP = replace(FEATURES, wake_up=False)


def test_messages_are_delivered_in_order(client: FakeClient) -> None:
    for number in range(5):
        client.publish("q", b"%d" % number)
    client.consume()
    assert client.drain_all() == [b"0", b"1", b"2", b"3", b"4"]


def test_the_queues_of_all_consumers_are_leased_in_one_call(client: FakeClient) -> None:
    client.channel.call(QueueDeclare("r"))
    client.channel.call(BasicQos(prefetch_count=2))
    client.consume("q")
    client.consume("r")
    client.grow_lease_batch("q")
    client.grow_lease_batch("r")
    client.driver.calls.clear()
    client.drain_all()
    assert client.driver.pop_calls("lease") == [("lease", ("q", 2), ("r", 2))]


def test_draining_first_sends_pending_publishes_and_acks(client: FakeClient) -> None:
    client.hold(1)
    client.confirm()
    client.publish("q", b"new")
    client.channel.ack(1)
    assert client.drain_all() == [b"new"]
    names = [call[0] for call in client.driver.pop_calls("put", "ack", "lease")]
    assert names[:3] == ["put", "ack", "lease"]


def test_polling_backs_off_while_no_message_arrives(open_client: OpenClient, clock: Clock) -> None:
    client = open_client(NO_WAKE_UP)
    client.channel.call(QueueDeclare("q"))
    client.consume()
    with pytest.raises(TimeoutError):
        client.connection.drain(2)
    doubled = [MIN_POLL_INTERVAL * 2**step for step in range(6)]
    assert clock.slept[:6] == pytest.approx(doubled)
    assert max(clock.slept) == MAX_POLL_INTERVAL
    assert sum(clock.slept) == pytest.approx(2)


def test_a_message_resets_the_polling_interval(open_client: OpenClient, clock: Clock) -> None:
    client = open_client(NO_WAKE_UP)
    client.channel.call(QueueDeclare("q"))
    client.consume()
    with pytest.raises(TimeoutError):
        client.connection.drain(1)
    client.publish("q")
    assert client.drain_all() == [b"hello"]
    clock.slept.clear()
    with pytest.raises(TimeoutError):
        client.connection.drain(0.02)
    assert clock.slept[0] == MIN_POLL_INTERVAL


def test_a_blocking_backend_is_not_polled_with_sleeps(client: FakeClient, clock: Clock) -> None:
    def time_passes() -> None:
        clock.seconds += 1

    client.consume()
    client.driver.before["lease"] = time_passes
    with pytest.raises(TimeoutError):
        client.connection.drain(1)
    assert clock.slept == []


def test_a_lease_call_waits_at_most_longest_wait(
    open_client: OpenClient, monkeypatch: pytest.MonkeyPatch, clock: Clock
) -> None:
    client = open_client(replace(FEATURES, longest_wait=3.0))
    client.channel.call(QueueDeclare("q"))
    client.consume()
    waits: list[float] = []

    def lease(wanted: Any, wait: float) -> list[Any]:
        waits.append(wait)
        clock.seconds += wait
        return []

    monkeypatch.setattr(client.driver, "lease", lease)
    with pytest.raises(TimeoutError):
        client.connection.drain(7)
    assert waits == pytest.approx([3, 3, 1])


def test_without_consumers_draining_waits_for_events_from_other_threads(
    client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    start_time = threading.Event()
    tags: list[str] = []

    def consume_and_delete() -> None:
        start_time.wait(10)
        with client.backend.lock:  # the waiting thread has released it
            tags.append(client.consume())
            client.channel.call(QueueDelete("q"))

    thread = threading.Thread(target=consume_and_delete)
    thread.start()
    before = client.backend.fetcher._wait_for_credit

    def wait(seconds: float) -> None:
        start_time.set()
        before(10.0)

    monkeypatch.setattr(client.backend.fetcher, "_wait_for_credit", wait)  # the clock is manual
    client.connection.drain(1)
    thread.join(10)
    assert client.cancelled == tags


def test_a_message_that_is_not_due_is_requeued_until_then(
    client: FakeClient, backend: FakeBackend, clock: Clock
) -> None:
    client.publish("q", b"later")
    client.publish("q", b"now")
    backend.queues["q"][0].due = clock.time_ns() // 1_000_000 + 5000
    client.channel.call(BasicQos(prefetch_count=1))
    client.consume()
    with pytest.raises(TimeoutError):
        client.connection.drain(0)
    assert client.driver.pop_calls("nack") == [("nack", b"later", 5000)]
    assert client.deliveries == []


def test_a_message_leased_from_a_just_deleted_queue_is_requeued(
    client: FakeClient, open_client: OpenClient
) -> None:
    other = open_client()
    client.publish("q")
    client.consume()
    kept = list(client.driver.backend.queues["q"])

    def delete() -> None:
        other.channel.call(QueueDelete("q"))
        client.backend.topology.refresh(force=True)
        client.driver.backend.queues["q"] = kept  # the message was in transit

    client.driver.before["lease"] = delete
    assert client.drain_all() == []
    assert client.driver.pop_calls("nack") == [("nack", b"hello")]
    assert client.backend.leases.held == {}


def test_taking_events_keeps_deliveries_and_their_order(client: FakeClient) -> None:
    for number in range(3):
        client.publish("q", b"%d" % number)
    client.confirm()
    client.consume()
    client.connection.drain(0)
    number = client.publish("q", b"3")
    client.backend.writes.flush()
    link: Any = client.connection
    link.reader.handle_events()
    assert len(client.deliveries) == 1
    assert client.channel.unconfirmed == 0
    assert client.channel.confirmed(number)
    assert client.drain_all() == [b"1", b"2", b"3"]


def test_fetched_messages_stay_queued_until_dispatched(client: FakeClient) -> None:
    link: Any = client.connection
    client.publish("q")
    assert not link.has_consumers
    client.consume()
    assert link.has_consumers
    link.fetch(0.0)
    assert client.deliveries == []
    assert link.dispatch_one()
    assert [each.message.body for each in client.deliveries] == [b"hello"]
    assert not link.dispatch_one()


def test_fetching_sends_pending_acks(client: FakeClient, backend: FakeBackend) -> None:
    link: Any = client.connection
    client.publish("q", b"1")
    client.publish("q", b"2")
    client.consume()
    client.drain_all()
    client.channel.ack(1)
    link.fetch(0.0)
    assert len(backend.queues["q"]) == 1


def test_there_is_no_heartbeat_to_miss(client: FakeClient) -> None:
    client.driver.calls.clear()
    client.connection.heartbeat_check()
    assert client.driver.calls == []


def test_get_requests_the_size_only_if_the_lease_does_not_report_it(
    client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.channel.call(QueueDeclare("q"))
    for body in (b"1", b"2", b"3"):
        client.publish("q", body)
    driver = client.driver
    assert client.channel.get("q").message_count == 2
    lease = driver.lease
    monkeypatch.setattr(driver, "lease", lambda *what: [e._replace(left=7) for e in lease(*what)])
    monkeypatch.setattr(driver, "size", pytest.fail)
    assert client.channel.get("q").message_count == 7


def test_get_counts_a_long_queue_once_a_second_and_a_short_one_each_time(
    client: FakeClient, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backend_queue, "COUNT_CACHE_THRESHOLD", 3)
    for _ in range(9):
        client.publish("q")

    def left(gets: int) -> tuple[list[int], int]:
        client.driver.calls.clear()
        counts = [client.channel.get("q").message_count for _ in range(gets)]
        return counts, len(client.driver.pop_calls("size"))

    assert left(3) == ([8, 7, 6], 1)
    clock.seconds += 1
    assert left(2) == ([5, 4], 1)
    assert left(4) == ([3, 2, 1, 0], 4)


@pytest.mark.parametrize(("rate", "second"), [(None, 200_000), (100, 299_999)])
def test_get_caches_a_count_for_longer_only_if_the_driver_has_a_rate(
    client, clock, monkeypatch, rate, second
):
    if rate:
        client.driver.features = replace(FEATURES, counted_per_ms=rate)
    counts = iter([300_000, 200_000, 200_000])
    monkeypatch.setattr(client.driver, "size", lambda _: next(counts))
    found = []
    for seconds in (0, 2, 1):
        clock.seconds += seconds
        client.publish("q")
        found.append(client.channel.get("q").message_count)
    assert found == [300_000, second, 200_000]


def test_a_previously_delivered_message_is_marked_redelivered(client: FakeClient) -> None:
    client.publish("q", b"one")
    client.consume()
    client.drain_all()
    client.channel.nack(1)
    assert client.drain_all() == [b"one"]
    assert [each.redelivered for each in client.deliveries] == [False, True]


def test_a_message_leased_for_a_just_cancelled_consumer_is_requeued(
    client: FakeClient, backend: FakeBackend
) -> None:
    for number in range(3):
        client.publish("q", b"%d" % number)
    tag = client.consume()
    client.grow_lease_batch()
    client.driver.before["lease"] = lambda: client.channel.cancel(tag)
    assert client.drain_all() == []
    assert backend.bodies("q") == [b"0", b"1", b"2"]
    assert client.driver.pop_calls("nack") == [("nack", b"0", b"1", b"2")]


def test_size_and_purge_come_from_the_backend(client: FakeClient, backend: FakeBackend) -> None:
    for _ in range(3):
        client.publish("q")
    assert client.channel.get("q") is not None
    assert client.channel.call(QueueDeclare("q", passive=True)).message_count == 2
    assert client.channel.call(QueuePurge("q")).message_count == 2
    assert len(backend.queues["q"]) == 1


def test_a_deleted_queue_causes_no_backend_calls(client: FakeClient) -> None:
    queue: Any = client.backend.vhost.queues["q"]
    client.channel.call(QueueDelete("q"))
    client.driver.calls.clear()
    assert (queue.message_count, queue.purge()) == (0, 0)
    assert client.driver.calls == []
    with pytest.raises(exceptions.NotFound):
        client.channel.get("q")


def test_a_connection_without_consumers_makes_no_backend_calls_while_waiting(
    client: FakeClient, clock: Clock
) -> None:
    client.driver.calls.clear()
    clock.seconds += TOPOLOGY_REFRESH_INTERVAL
    client.drain_all()
    assert client.driver.calls == []
