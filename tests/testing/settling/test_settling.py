"""`settle`: waiting until nothing is in flight, and the error if that does not happen."""

from __future__ import annotations

import asyncio
import threading
from collections import deque

import aio_pika
import pika
import pytest

from minibroker.testing import NotSettled, TestBroker
from minibroker.testing.waiting import activity

from ...support.counting import calls


def test_idle_broker_is_settled() -> None:
    with TestBroker() as broker:
        broker.settle(timeout=0)


def test_messages_without_an_available_consumer_are_settled() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"1")
        broker.settle(timeout=0)


def test_error_names_an_unacked_delivery_and_its_consumer() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.qos(1)
        channel.consume("q", tag="worker")
        for body in (b"one", b"two"):
            channel.publish("", "q", body)
        with pytest.raises(NotSettled) as caught:
            broker.settle(timeout=0)
        assert str(caught.value) == (
            "not settled within 0 seconds:\n"
            "  consumer 'worker' on channel 1 of connection 1 holds 1 unacked from queue "
            "'q': b'one', 1 more are ready\n"
            "next deadline: 2026-01-01 00:01:00.000; current clock time: 2026-01-01 "
            "00:00:00.000"
        )


def test_auto_ack_delivery_is_in_flight_until_it_is_drained() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.consume("q", no_ack=True)
        channel.publish("", "q", b"1")
        with pytest.raises(
            NotSettled, match="1 auto-ack deliveries for connection 1 have not been read yet"
        ):
            broker.settle(timeout=0)
        connection.drain(timeout=0)
        broker.settle(timeout=0)


def test_fetched_messages_and_open_transactions_are_in_flight() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"1")
        channel.tx_select()
        got = channel.get("q")
        assert got is not None
        channel.publish("", "q", b"2")
        with pytest.raises(NotSettled) as caught:
            broker.settle(timeout=0)
        assert "channel 1 of connection 1 holds 1 unacked from queue 'q'" in str(caught.value)
        assert "channel 1 of connection 1 has not committed 1 publishes" in str(caught.value)
        channel.ack(got.entry.tag)
        channel.tx_commit()
        broker.settle(timeout=0)


def test_settle_in_a_coroutine_suggests_settle_async() -> None:
    async def wait(broker: TestBroker) -> None:
        broker.settle(timeout=0)

    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"1")
        channel.get("q")
        with pytest.raises(NotSettled) as caught:
            asyncio.run(wait(broker))
        assert str(caught.value).endswith("use `await settle_async()` instead")
        with pytest.raises(NotSettled) as caught:
            asyncio.run(broker.settle_async(timeout=0))
        assert "coroutine" not in str(caught.value)


def test_not_settled_is_an_assertion_error_and_a_timeout_error() -> None:
    assert issubclass(NotSettled, AssertionError)
    assert issubclass(NotSettled, TimeoutError)


def test_consumer_in_the_calling_thread_is_driven() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.consume("q")
        for _ in range(3):
            channel.publish("", "q", b"1")

        def drive() -> None:
            channel.ack(connection.drain(timeout=0).tag)  # type: ignore[union-attr]  # a delivery

        broker.settle(drive=drive)
        broker.assert_queue("q", ready=0, unacked=0)


def test_pika_worker_in_a_thread_is_waited_for() -> None:
    with TestBroker() as broker:
        publisher = pika.BlockingConnection(pika.URLParameters(broker.url))
        channel = publisher.channel()
        channel.queue_declare("jobs")
        done: list[bytes] = []
        ready = threading.Event()

        def work() -> None:
            with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
                own = connection.channel()
                own.basic_qos(prefetch_count=1)
                ready.set()
                for method, _, body in own.consume("jobs"):
                    done.append(body)
                    own.basic_ack(method.delivery_tag)
                    if body == b"stop":
                        return

        thread = threading.Thread(target=work)
        thread.start()
        ready.wait()
        for number in range(50):
            channel.basic_publish("", "jobs", b"%d" % number)
        broker.settle()
        broker.assert_queue("jobs", ready=0, unacked=0)
        assert len(done) == 50
        channel.basic_publish("", "jobs", b"stop")
        thread.join(timeout=10)
        publisher.close()


def test_settle_async_lets_consumers_continue() -> None:
    async def run(broker: TestBroker) -> list[bytes]:
        done: list[bytes] = []
        connection = await aio_pika.connect(broker.url)
        async with connection:
            channel = await connection.channel()
            queue = await channel.declare_queue("jobs")

            async def handle(message: aio_pika.abc.AbstractIncomingMessage) -> None:
                async with message.process():
                    done.append(message.body)

            await queue.consume(handle)
            for number in range(20):
                await channel.default_exchange.publish(
                    aio_pika.Message(b"%d" % number), routing_key="jobs"
                )
            await broker.settle_async()
            broker.assert_queue("jobs", ready=0, unacked=0)
        return done

    with TestBroker() as broker:
        assert len(asyncio.run(run(broker))) == 20


def test_settle_async_error_names_unacked_deliveries() -> None:
    with TestBroker() as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", b"1")
        channel.get("q")
        with pytest.raises(NotSettled, match="holds 1 unacked from queue 'q'"):
            asyncio.run(broker.settle_async(timeout=0))


def test_consumed_waits_for_a_consumer() -> None:
    with TestBroker() as broker:
        with pytest.raises(NotSettled) as failed:
            broker.settle(timeout=0, consumed=["orders", "letters"])
        assert str(failed.value).splitlines()[1:3] == [
            "  queue 'orders' has no consumer",
            "  queue 'letters' has no consumer",
        ]
        channel = broker.connect().channel()
        channel.declare_queue("orders")

        def drive() -> None:
            if not channel.consumers:
                channel.consume("orders")

        broker.settle(consumed=["orders"], drive=drive)
        assert len(channel.consumers) == 1


def test_deliveries_can_be_drained_during_a_check(broker: TestBroker) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q")
    channel.consume("q", no_ack=True)

    class RacingItem:
        """Consumes a delivery when it is inspected, to simulate a race with another thread."""

        @property
        def __class__(self):
            connection.delivery_queue.pop()
            return RacingItem

    deque.append(connection.delivery_queue, RacingItem())
    channel.publish("", "q", b"1")
    broker.settle(timeout=1)


@pytest.mark.parametrize("no_ack", [False, True])
def test_cost_of_a_check_does_not_grow_with_deliveries_in_flight(
    broker: TestBroker, no_ack: bool
) -> None:
    connection = broker.connect()
    channel = connection.channel()
    channel.declare_queue("q")
    channel.consume("q", no_ack=no_ack)

    def take_one() -> None:
        entry = connection.drain(0)
        if not no_ack:
            channel.ack(entry.tag)

    def cost(messages: int) -> int:
        for _ in range(messages):
            channel.publish("", "q", b"1")
        return len(calls(lambda: broker.settle(60, drive=take_one)))

    assert cost(200) < 2.2 * cost(100)


def test_sockets_are_checked_after_running_work(broker: TestBroker, monkeypatch) -> None:
    checks = []
    monkeypatch.setattr(activity, "unread_by", lambda _: checks.append("sockets") or [])
    with broker._activity.customized(lambda _: False, lambda: checks.append("work") or []):
        broker.settle()
    assert checks[:2] == ["work", "sockets"]  # a task's last message may be in a socket
