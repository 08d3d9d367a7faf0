"""`SimpleQueue`, `SimpleBuffer` and their handling of prefetched messages."""

from __future__ import annotations

import asyncio
import gc
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker_client import Connection, Exchange, Queue, aio
from minibroker_client.common import itermessages
from minibroker_client.exceptions import ContentDisallowed, MessageReturned, NotFound
from minibroker_client.simple import SimpleQueue

if TYPE_CHECKING:
    from collections.abc import Callable

LOOPS = 25
"""The number of loops to break out of. It exceeds a quorum queue's delivery limit of 20."""
JOBS = Queue("jobs", durable=True, queue_arguments={"x-queue-type": "quorum"})


def break_blocking_loops(url: str) -> list[int]:
    got = []
    with Connection(url) as connection:
        for _ in range(LOOPS):
            for number, message in itermessages(connection, None, JOBS, limit=None, timeout=5):
                message.ack()
                got.append(number)
                break
    return got


def break_asyncio_loops(url: str) -> list[int]:
    async def main() -> list[int]:
        got = []
        async with aio.connect(url) as connection:
            channel = await connection.channel()
            arguments = {"x-queue-type": "quorum"}
            queue = await channel.declare_queue("jobs", durable=True, arguments=arguments)
            for _ in range(LOOPS):
                async for message in queue:
                    message.ack()
                    got.append(message.payload)
                    break
        return got

    return asyncio.run(main())


@pytest.mark.integration
@pytest.mark.parametrize("protocol", ["amqp", "minibroker"])
@pytest.mark.parametrize("left", [break_blocking_loops, break_asyncio_loops])
def test_abandoned_loops_do_not_exhaust_unseen_messages_delivery_limit(
    protocol: str, left: Callable[[str], list[int]]
) -> None:
    with Broker() as broker, broker.listen() as server:
        url = server.url if protocol == "amqp" else server.native_url
        with Connection(url) as connection:
            producer = connection.Producer()
            for number in range(60):
                producer.publish(number, routing_key="jobs", declare=[JOBS])
            assert left(url) == list(range(LOOPS))
            jobs = connection.channel().queue_declare("jobs", passive=True)
            assert jobs.message_count == 60 - LOOPS


def test_put_get_and_ack(connection: Connection) -> None:
    with connection.SimpleQueue("s") as queue:
        queue.put({"a": 1})
        queue.put("two", serializer="msgpack", headers={"h": 1}, compression="zlib", priority=1)
        assert queue.qsize() == len(queue) == 2
        one, two = queue.get(timeout=0), queue.get()
        assert (one.payload, two.payload, two.headers["h"]) == ({"a": 1}, "two", 1)
        one.ack()
        two.requeue()
        again = queue.get(timeout=0)
        assert (again.payload, again.delivery_info["redelivered"]) == ("two", True)


def test_an_empty_queue_raises_empty(connection: Connection) -> None:
    queue = connection.SimpleQueue("s")
    for get in (
        queue.get_nowait,
        lambda: queue.get(block=False),
        lambda: queue.get(timeout=0),
        lambda: queue.get(timeout=0.001),
    ):
        with pytest.raises(queue.Empty):
            get()
    assert queue


def test_a_prefetched_message_is_returned_without_waiting(connection: Connection) -> None:
    queue = connection.SimpleQueue("s")
    queue.consumer.qos(prefetch_count=10)
    with pytest.raises(queue.Empty):
        queue.get(timeout=0)
    queue.put(1)
    connection.drain_events(timeout=0)
    assert queue.get_nowait().payload == 1


def test_a_simple_queue_is_durable_and_has_its_own_exchange(connection: Connection) -> None:
    connection.SimpleQueue("s", queue_args={"x-max-length": 5}).put(1)
    channel = connection.channel()
    channel.declare_queue("s", durable=True, arguments={"x-max-length": 5})
    channel.declare_exchange("s", "direct", durable=True)


def test_clear_removes_ready_messages(connection: Connection) -> None:
    queue = connection.SimpleQueue("s")
    queue.put(1)
    queue.put(2)
    assert queue.clear() == 2
    assert queue.qsize() == 0


def test_a_queue_may_be_given(connection: Connection) -> None:
    given = Queue("q", Exchange("e", "topic"), "a.b")
    queue = connection.SimpleQueue(given)
    queue.put(1)
    message = queue.get(timeout=0)
    assert message.delivery_info["exchange"] == "e"
    assert message.delivery_info["routing_key"] == "a.b"


def test_a_given_queue_without_an_exchange_is_reached_by_its_name(connection: Connection) -> None:
    for given in (Queue("q"), Queue("q", [Exchange("e").binding("k")])):
        queue = SimpleQueue(connection, given)
        queue.put(1)
        assert queue.get_nowait().payload == 1


def test_options_are_passed_on(connection: Connection) -> None:
    queue = connection.SimpleQueue(
        "s", no_ack=True, queue_opts={"durable": False, "exclusive": True},
        exchange_opts={"type": "fanout"}, accept=["json"], serializer="msgpack",
    )  # fmt: skip
    queue.put([1])
    message = queue.get_nowait()
    assert message.acknowledged
    with pytest.raises(ContentDisallowed):
        message.decode()


def test_a_buffer_lives_as_long_as_its_connection(broker: Broker) -> None:
    with Connection(broker) as connection:
        buffer = connection.SimpleBuffer("b")
        buffer.put([1])
        message = buffer.get(timeout=0)
        assert (message.payload, message.acknowledged) == ([1], True)
        assert message.properties["delivery_mode"] == 1
        buffer.put([2])
    with Connection(broker) as connection, pytest.raises(NotFound):
        connection.channel().declare_queue("b", passive=True)


@pytest.mark.parametrize("prefetch", [0, 10])
def test_no_ack_emulation_survives_revive_on_another_channel(
    connection: Connection, prefetch: int
) -> None:
    queue = connection.SimpleQueue("s", no_ack=True)
    queue.consumer.qos(prefetch_count=prefetch)
    for number in range(3):
        queue.put(number)
    assert queue.get(timeout=0).payload == 0
    queue.consumer.revive(connection.channel())
    message = queue.get(timeout=0)
    assert (message.payload, message.acknowledged) == (1, True)
    queue.close()
    assert queue.get_nowait().payload == 2
    with pytest.raises(queue.Empty):
        queue.get_nowait()


@pytest.mark.parametrize("kind", ["classic", "quorum"])
@pytest.mark.parametrize("protocol", ["memory", "amqp", "minibroker"])
def test_a_blocked_get_raises_when_the_queue_is_deleted(
    monkeypatch: pytest.MonkeyPatch, protocol: str, kind: str
) -> None:
    with Broker() as broker, broker.listen() as server:
        urls = {"memory": broker, "amqp": server.url, "minibroker": server.native_url}
        with Connection(urls[protocol]) as connection:
            queue = connection.SimpleQueue("s", queue_args={"x-queue-type": kind})
            drain = connection.drain_events

            def deleted_meanwhile(timeout: float | None = None) -> None:
                monkeypatch.undo()
                broker.connect().channel().delete_queue("s")
                drain(timeout=timeout)

            monkeypatch.setattr(connection, "drain_events", deleted_meanwhile)
            with pytest.raises(NotFound):
                queue.get()
            with pytest.raises(NotFound):
                queue.get(timeout=0)


def test_a_garbage_collected_queue_closes_without_blocking_the_collector() -> None:
    with Broker() as broker, Connection(broker) as connection, ThreadPoolExecutor(1) as another:
        queue = connection.SimpleQueue("s")
        queue.consumer.qos(prefetch_count=10)
        for number in range(3):
            queue.put(number)
        assert queue.get(timeout=0).payload == 0
        cycle = [queue]
        cycle.append(cycle)
        del queue, cycle
        another.submit(broker._lock.acquire).result()
        gc.collect()
        another.submit(broker._lock.release).result()
        with Connection(broker).SimpleQueue("s") as successor:
            assert [successor.get(timeout=5).payload for _ in range(2)] == [1, 2]


@pytest.mark.parametrize("protocol", ["memory", "amqp", "minibroker"])
def test_get_times_out_when_a_test_has_frozen_time(
    monkeypatch: pytest.MonkeyPatch, protocol: str
) -> None:
    with Broker() as broker, broker.listen() as server:
        urls = {"memory": broker, "amqp": server.url, "minibroker": server.native_url}
        with Connection(urls[protocol], heartbeat=10) as connection:
            queue = connection.SimpleQueue("s")
            queue.put(1)
            monkeypatch.setattr(time, "monotonic", lambda: 1e9)  # as freezegun does
            assert queue.get(timeout=5).payload == 1
            with pytest.raises(queue.Empty):
                queue.get(timeout=0.01)
            monkeypatch.undo()
            queue.put(2)
            assert queue.get(timeout=5).payload == 2


def test_no_python_code_of_ours_runs_with_each_garbage_collection() -> None:
    """A GC callback would receive a Ctrl-C during a collection, and Python would discard it."""
    modules = [getattr(each, "__module__", None) or "" for each in gc.callbacks]
    assert not [name for name in modules if name.startswith("minibroker")]


def test_put_reaches_a_server_named_queue(connection: Connection) -> None:
    with connection.SimpleQueue(Queue(exclusive=True)) as simple:
        simple.put("x")
        assert simple.get_nowait().payload == "x"


def test_consumers_of_earlier_waits_leave_no_state_behind(connection: Connection) -> None:
    with connection.SimpleQueue("q", no_ack=True, queue_args={"x-queue-type": "quorum"}) as simple:
        for _ in range(5):
            with pytest.raises(simple.Empty):
                simple.get(timeout=0)
        assert len(simple.consumer._ack_on_read_tags) <= 1


def test_put_through_a_headers_exchange_reaches_its_queue_or_raises(connection: Connection) -> None:
    queue = Queue("pdf", Exchange("files", "headers"), binding_arguments={"format": "pdf"})
    with connection.SimpleQueue(queue) as files, connection.clone() as other:
        other.default_channel.delete_queue("pdf")
        files.put("a.pdf", headers={"format": "pdf"})
        connection.wait_for_confirms()
        assert files.get_nowait().payload == "a.pdf"
        files.put("b.png", headers={"format": "png"}, mandatory=False)
        with pytest.raises(MessageReturned):  # noqa: PT012 -- either call may raise
            files.put("c.png", headers={"format": "png"})
            connection.wait_for_confirms()
