"""Background consumers, on a test broker and on a real broker."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack

import aio_pika
import pika
import pytest

from minibroker import Broker
from minibroker.testing import TestBroker
from minibroker.testing.real import RealBroker, RealServer
from minibroker.testing.waiting.deadline import DEFAULT_TIMEOUT, set_default_timeout
from minibroker_client import Connection, Consumer, Queue

from ..support.waiting import wait_until
from .vhosts import new_vhost

ORDERS, DONE = Queue("orders"), Queue("done")


@pytest.fixture(params=["own", "real"])
def broker(request: pytest.FixtureRequest) -> Iterator[TestBroker | RealBroker]:
    """Yield a `TestBroker` or a `RealBroker`."""
    if request.param == "own":
        with TestBroker() as broker:
            yield broker
        return
    with Broker() as upstream, upstream.listen(port=0) as listening:
        server = RealServer(listening.url)
        with RealBroker(server) as broker:
            yield broker
        server.close()


@pytest.fixture
def short_timeout() -> Iterator[None]:
    set_default_timeout(0.1)
    yield
    set_default_timeout(DEFAULT_TIMEOUT)


def place_order(broker: TestBroker | RealBroker, order: object) -> None:
    with Connection(broker.url) as connection:
        connection.Producer().publish(order, routing_key="orders", declare=[ORDERS, DONE])


def work(url: str) -> None:
    """Consume orders until the connection closes."""
    with Connection(url) as connection:
        producer = connection.Producer()

        def handle(body, message):
            producer.publish(1 / body, routing_key="done", declare=[DONE])
            message.ack()

        with Consumer(connection, ORDERS, callbacks=[handle]):
            while True:
                connection.drain_events()


@pytest.mark.integration
def test_consumer_is_consuming_on_return_and_stopped_on_exit(
    broker: TestBroker | RealBroker,
) -> None:
    with broker.consumers() as run:
        consumer = run(work, broker.url)
        place_order(broker, 2)
        broker.settle()
        broker.assert_queue("done", bodies=[0.5])
        assert consumer.is_alive()
    assert not consumer.is_alive()


def test_consumer_exception_is_reraised_in_the_test(broker: TestBroker | RealBroker) -> None:
    test = ExitStack()
    consumer = test.enter_context(broker.consumers())(work, broker.url)
    place_order(broker, 0)
    wait_until(lambda: not consumer.is_alive())
    with pytest.raises(ZeroDivisionError):
        test.close()


def test_exception_raised_by_stop_is_not_raised_again(broker: TestBroker | RealBroker) -> None:
    def fail() -> None:
        raise LookupError("no such thing")

    with broker.consumers() as run:
        consumer = run(fail, consumes=False)
        with pytest.raises(LookupError, match="no such thing"):
            consumer.stop()


def test_join_waits_for_a_consumer_that_returns(broker: TestBroker | RealBroker) -> None:
    resume = threading.Event()

    def fail() -> None:
        resume.wait()
        raise LookupError("no such thing")

    with broker.consumers() as run:
        consumer = run(fail, consumes=False)
        with pytest.raises(
            TimeoutError, match=r"(?s)fail' is still running after 0 seconds\n.*resume.wait"
        ):
            consumer.join(0)
        resume.set()
        with pytest.raises(LookupError, match="no such thing"):
            consumer.join()


def test_consumer_that_exits_without_consuming_is_an_error(broker: TestBroker | RealBroker) -> None:
    with (
        broker.consumers() as run,
        pytest.raises(RuntimeError, match="exited before it was seen consuming"),
    ):
        run(lambda: None)


def test_single_string_for_consumes_is_rejected(broker: TestBroker | RealBroker) -> None:
    started: list[int] = []
    with broker.consumers() as run, pytest.raises(TypeError, match="consumes must be a list"):
        run(started.append, 1, consumes="orders")
    assert not started


def test_stop_function_is_called(broker: TestBroker | RealBroker) -> None:
    stopped = threading.Event()
    with broker.consumers() as run:
        run(stopped.wait, stop=stopped.set, consumes=False)
    assert stopped.is_set()


@pytest.mark.parametrize("delay", [0, 3600])
@pytest.mark.parametrize("caught", [pika.exceptions.AMQPError, BaseException])
def test_consumer_that_reconnects_forever_is_ended(broker, delay, caught) -> None:
    def consume() -> None:
        while True:
            try:
                channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
                channel.queue_declare("orders", durable=True)
                channel.basic_consume("orders", print)
                channel.start_consuming()
            except caught:
                time.sleep(delay)

    url = broker.url
    with broker.consumers() as run:
        consumer = run(consume)
    assert not consumer.is_alive()


def test_consumer_that_is_ended_while_it_reconnects_leaks_no_socket(broker, monkeypatch) -> None:
    def consume() -> None:
        with Connection(url, transport_options={"recover": True}) as connection:
            connection.SimpleQueue(ORDERS).get()

    def create_connection(address: tuple[str, int], _timeout: float) -> socket.socket:
        sockets.append(sock := socket.socket())
        sock.connect(address)
        return sock

    url, sockets = broker.url, []
    with broker.consumers() as run:
        run(consume)
        monkeypatch.setattr(socket, "create_connection", create_connection)
    assert sockets[-1].fileno() == -1


def test_stopped_consumer_may_connect_again_to_clean_up(broker: TestBroker | RealBroker) -> None:
    def consume() -> None:
        try:
            work(broker.url)
        finally:
            place_order(broker, "goodbye")

    with broker.consumers() as run:
        run(consume)
    broker.assert_queue("orders", bodies=["goodbye"])


def test_a_coroutine_is_cancelled(broker: TestBroker | RealBroker) -> None:
    seen = []

    async def consume(url: str) -> None:
        async with await aio_pika.connect(url) as connection:
            queue = await (await connection.channel()).declare_queue("orders", durable=True)
            async for message in queue:
                async with message.process():
                    seen.append(message.body)

    with broker.consumers() as run:
        run(consume, broker.url, consumes=["orders"])
        place_order(broker, 3)
        broker.settle()
        assert seen == [b"3"]


def test_stopping_one_consumer_does_not_affect_another(broker: TestBroker | RealBroker) -> None:
    with broker.consumers() as run:
        first, second = run(work, broker.url), run(work, broker.url)
        first.stop()
        assert second.is_alive()
        broker.assert_queue("orders", consumers=1)


@pytest.mark.integration
@pytest.mark.usefixtures("short_timeout")
def test_timeout_names_a_consumer_that_does_not_consume(broker: TestBroker | RealBroker) -> None:
    never = threading.Event()

    def dawdle() -> None:
        never.wait()

    with broker.consumers() as run:
        with pytest.raises(
            TimeoutError, match=r"dawdle' did not start consuming from 'mail' .*\n.*dawdle"
        ) as caught:
            run(dawdle, stop=never.set, consumes=["mail"])
        assert "never.wait()" in str(caught.value)


@pytest.mark.usefixtures("short_timeout")
def test_timeout_names_a_consumer_that_does_not_stop(broker: TestBroker | RealBroker) -> None:
    never = threading.Event()
    with broker.consumers() as run:
        consumer = run(never.wait, consumes=False)
        with pytest.raises(TimeoutError, match="is still running .* pass stop="):
            consumer.stop()
        never.set()


@pytest.mark.parametrize("anew", [TestBroker.restart, lambda it: it.restore(it.save())])
def test_consumer_can_be_run_after_a_restart_or_restore(anew) -> None:
    with TestBroker() as broker, broker.consumers() as run:
        place_order(broker, 2)
        anew(broker)
        consumer = run(work, broker.url, consumes=["orders"])
        consumer.stop()
        assert not consumer.is_alive()


def test_consumer_may_use_any_virtual_host_of_a_test_broker() -> None:
    with TestBroker() as broker, broker.consumers() as run:
        run(work, new_vhost(broker, "shop").url, consumes=["orders"])
