"""`SimpleQueue.get` takes one message and leaves the backlog in the queue."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from minibroker import Broker
from minibroker_client import Connection, Queue
from minibroker_client.exceptions import ContentDisallowed, PreconditionFailed
from minibroker_client.simple import SimpleQueue


@pytest.fixture(params=["memory", "file", "shared"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "shared":
        with Broker(data=tmp_path) as broker:
            broker.share()
            yield f"{tmp_path.as_uri()}?shared=true"
    else:
        yield "memory://backlog" if request.param == "memory" else tmp_path.as_uri()


@pytest.fixture
def worker(url: str) -> Iterator[Connection]:
    with Connection(url) as connection:
        yield connection


@pytest.fixture
def other(url: str) -> Iterator[SimpleQueue]:
    """Yield the queue `jobs` on a second connection."""
    with Connection(url, transport_options={"confirm_publish": True}) as connection:
        yield connection.SimpleQueue("jobs")


def fill(queue: SimpleQueue, count: int) -> None:
    for number in range(count):
        queue.put(number)


def while_waiting(connection: Connection, action: Callable[[], object]) -> None:
    """Run `action` when the connection next waits for an event."""

    def drain_events(timeout: float | None = None) -> None:
        del connection.drain_events
        action()
        connection.drain_events(timeout)

    connection.drain_events = drain_events


@pytest.mark.parametrize(
    ("mode", "waits"),
    [
        ("ack", False),
        ("ack", True),
        ("no_ack", False),
        ("no_ack", True),
        ("no_ack in a transaction", False),
    ],
)
def test_get_leaves_the_backlog_to_other_workers(
    worker: Connection, other: SimpleQueue, mode: str, waits: bool
) -> None:
    queue = worker.SimpleQueue("jobs", no_ack=mode != "ack")
    if mode == "no_ack in a transaction":
        queue.channel.tx_select()
    if waits:
        while_waiting(worker, lambda: fill(other, 5))
    else:
        fill(other, 5)
    message = queue.get(timeout=5)
    assert (message.payload, message.acknowledged) == (0, mode != "ack")
    if mode == "ack":
        message.ack()
    assert message.delivery_info["routing_key"] == "jobs"
    assert queue.qsize() == 4
    worker.close()
    rest = [other.get(timeout=5) for _ in range(4)]
    assert [each.payload for each in rest] == [1, 2, 3, 4]
    assert not any(each.delivery_info["redelivered"] for each in rest)
    assert other.qsize() == 0


def test_no_ack_wait_in_a_transaction_keeps_the_order(
    worker: Connection, other: SimpleQueue
) -> None:
    queue = worker.SimpleQueue("jobs", no_ack=True)
    queue.channel.tx_select()
    while_waiting(worker, lambda: fill(other, 3))
    assert [queue.get(timeout=5).payload for _ in range(3)] == [0, 1, 2]
    worker.close()
    assert other.qsize() == 0


def test_many_messages_can_be_unacked(worker: Connection, other: SimpleQueue) -> None:
    queue = worker.SimpleQueue("jobs")
    for number in range(20):
        while_waiting(worker, lambda number=number: other.put(number))
        assert queue.get(timeout=5).payload == number


def test_expired_wait_leaves_no_consumer_and_no_prefetch_limit(
    worker: Connection, other: SimpleQueue
) -> None:
    queue = worker.SimpleQueue("jobs")
    with pytest.raises(queue.Empty):
        queue.get(timeout=0.001)
    fill(other, 3)
    assert queue.qsize() == 3
    with worker.Consumer(queue.queue, callbacks=[lambda *_: None]):
        for _ in range(3):
            worker.drain_events(timeout=5)


def test_interrupted_wait_requeues_the_message(worker: Connection, other: SimpleQueue) -> None:
    def interrupt() -> None:
        other.put(0)
        raise KeyboardInterrupt

    queue = worker.SimpleQueue("jobs")
    while_waiting(worker, interrupt)
    with pytest.raises(KeyboardInterrupt):
        queue.get(timeout=5)
    assert other.get(timeout=5).payload == 0


def test_prefetch_limit_enables_prefetching(worker: Connection, other: SimpleQueue) -> None:
    fill(other, 5)
    queue = worker.SimpleQueue("jobs")
    queue.consumer.qos(prefetch_count=3)
    assert queue.get(timeout=5).payload == 0
    assert queue.qsize() == 2


@pytest.mark.parametrize("no_ack", [False, True])
def test_undecodable_message_raises_once_and_is_kept(
    worker: Connection, other: SimpleQueue, no_ack: bool
) -> None:
    other.put([0], serializer="pickle")
    with worker.SimpleQueue("jobs", no_ack=no_ack) as queue:
        with pytest.raises(ContentDisallowed):
            queue.get(timeout=5)
        for _ in range(2):
            with pytest.raises(queue.Empty):
                queue.get(timeout=0.001)
    assert (queue.qsize(), worker.SimpleQueue("jobs.dead").qsize()) == (0, 1)


@pytest.mark.parametrize(
    "options",
    [{"auto_delete": True}, {"queue_arguments": {"x-single-active-consumer": True}}],
    ids=["auto-delete", "single active consumer"],
)
def test_queue_that_depends_on_its_consumer_keeps_it(
    worker: Connection, options: dict[str, Any]
) -> None:
    queue = worker.SimpleQueue(Queue("special", **options))
    queue.put(0)
    assert queue.get(timeout=5).payload == 0
    assert queue.queue.queue_declare(passive=True).consumer_count == 1


def test_buffer_returns_its_backlog_after_close(worker: Connection) -> None:
    with worker.SimpleBuffer("buffer") as buffer:
        fill(buffer, 3)
        assert buffer.get(timeout=5).payload == 0
    assert [buffer.get(timeout=5).payload for _ in range(2)] == [1, 2]


@pytest.mark.integration
def test_get_continues_after_a_channel_error(worker: Connection, other: SimpleQueue) -> None:
    queue = worker.SimpleQueue("jobs")
    fill(other, 2)
    assert queue.get(timeout=5).payload == 0
    with pytest.raises(PreconditionFailed):
        queue.channel.declare_queue("jobs", durable=False)
    assert queue.get(timeout=5).payload == 0


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("protocol", ["memory", "shared"])
def test_get_reconnects_with_the_recover_option(protocol: str, waits: bool, tmp_path: Path) -> None:
    with Broker(data=tmp_path) as broker:
        broker.share()
        location = broker if protocol == "memory" else f"{tmp_path.as_uri()}?shared=true"
        with Connection(location, transport_options={"recover": True}) as connection:
            queue = connection.SimpleQueue("jobs")

            def disconnect_and_fill() -> None:
                for each in list(broker.vhosts["/"].connections):
                    each.close()
                with Connection(broker) as publisher:
                    fill(publisher.SimpleQueue("jobs"), 3)

            if waits:
                while_waiting(connection, disconnect_and_fill)
            else:
                disconnect_and_fill()
            assert queue.get(timeout=5).payload == 0
            assert queue.qsize() == 2


def test_delivery_info_has_the_keys_of_a_consumed_message(worker: Connection) -> None:
    queue = worker.SimpleQueue("jobs")
    fill(queue, 2)
    assert "consumer_tag" in queue.get(timeout=5).delivery_info
    assert queue.get_nowait().delivery_info["message_count"] == 0


def test_recover_discards_the_prefetched_messages(worker: Connection, other: SimpleQueue) -> None:
    fill(other, 3)
    worker.default_channel.basic_qos(prefetch_count=3)
    queue = worker.SimpleQueue("jobs")
    queue.get(timeout=5)
    worker.drain_events(timeout=5)
    queue.channel.recover()
    for number in range(3):
        message = queue.get(timeout=5)
        assert (message.payload, message.delivery_info["redelivered"]) == (number, True)
        message.ack()
