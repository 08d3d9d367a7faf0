"""A fault at a delivery reaches the handler of every client, and `settle` awaits the redelivery."""

from __future__ import annotations

import asyncio
import threading
from contextlib import contextmanager, suppress
from importlib import import_module

import pika
import pytest

import minibroker_client
from minibroker import Properties
from minibroker.testing.faults import after_handler
from minibroker_client import aio

from ....support.waiting import TIMEOUT, async_wait_until

aio_pika = pytest.importorskip("aio_pika")
kombu = pytest.importorskip("kombu")

POLL = 0.01
ACTIONS = [("abort", ()), ("close_connection", ()), ("close_channel", (406,))]


def with_pika(broker, handle, stop, settle="basic_ack", auto_ack=False):
    def on_message(channel, method, _, body):
        handle(body, method.redelivered)
        if settle and not auto_ack:
            getattr(channel, settle)(method.delivery_tag)

    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.basic_consume("q", on_message, auto_ack=auto_ack)
        while channel.is_open and not stop.is_set():
            connection.process_data_events(POLL)


def with_threaded_pika(broker, handle, stop):
    def on_message(channel, method, _, body):
        handle(body, method.redelivered)
        channel.basic_ack(method.delivery_tag)

    with pika.Connection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.basic_consume("q", on_message)
        while channel.is_open and not stop.wait(POLL):
            pass


def with_kombu_api(library, address):
    def consume(broker, handle, stop):
        def on_message(message):
            handle(message.body, message.delivery_info["redelivered"])
            message.ack()

        queue = library.Queue("q", no_declare=True)
        with library.Connection(address(broker)) as connection:
            library.Consumer(connection.channel(), [queue], on_message=on_message).consume()
            while not stop.is_set():
                with suppress(TimeoutError):
                    connection.drain_events(timeout=POLL)

    return consume


def with_kombu_in_process(broker, handle, stop):
    with import_module("minibroker.kombu").use(broker):
        with_kombu_api(kombu, lambda _: "minibroker://")(broker, handle, stop)


def with_aio_pika(broker, handle, stop):
    async def on_message(message):
        handle(message.body, message.redelivered)
        await message.ack()

    async def consume():
        async with await aio_pika.connect(broker.url) as connection:
            channel = await connection.channel()
            await (await channel.get_queue("q")).consume(on_message)
            await async_wait_until(lambda: channel.is_closed or stop.is_set())

    asyncio.run(consume())


def with_own_asyncio_client(address):
    async def consume(broker, handle, stop):
        async with aio.connect(address(broker)) as connection:
            channel = await connection.channel()
            watcher = asyncio.create_task(cancel_at(stop, asyncio.current_task()))
            async for message in await channel.declare_queue("q", durable=True):
                handle(message.body, message.delivery_info["redelivered"])
                message.ack()
            watcher.cancel()

    async def cancel_at(stop, task):
        await async_wait_until(stop.is_set)
        task.cancel()

    return lambda *arguments: asyncio.run(consume(*arguments))


CLIENTS = {
    "pika.BlockingConnection": with_pika,
    "pika.Connection": with_threaded_pika,
    "aio-pika": with_aio_pika,
    "Kombu": with_kombu_api(kombu, lambda broker: broker.url),
    "Kombu, in process": with_kombu_in_process,
    "own, AMQP": with_kombu_api(minibroker_client, lambda broker: broker.url),
    "own, native": with_kombu_api(minibroker_client, lambda broker: broker.native_url),
    "own, in process": with_kombu_api(minibroker_client, lambda broker: broker),
    "own asyncio, AMQP": with_own_asyncio_client(lambda broker: broker.url),
    "own asyncio, in process": with_own_asyncio_client(lambda broker: broker),
}


@contextmanager
def worker(broker, consume, before=lambda _: None, **options):
    """Run a consumer that reconnects after any error, and yield the calls of its handler."""
    calls, stop = [], threading.Event()

    def handle(body, redelivered):
        calls.append((body, redelivered))
        before(body)

    def run():
        while not stop.wait(POLL):
            with suppress(Exception, asyncio.CancelledError):
                consume(broker, handle, stop, **options)

    with broker.connect() as connection:
        connection.channel().declare_queue("q", durable=True)
    thread = threading.Thread(target=run)
    thread.start()
    try:
        broker.settle(TIMEOUT, consumed=["q"])
        yield calls
    finally:
        stop.set()
        thread.join()


def publish(broker, *bodies):
    with broker.connect() as connection:
        for body in bodies:
            connection.channel().publish("", "q", body, Properties(delivery_mode=2))


@pytest.mark.sample(3)
@pytest.mark.parametrize(("action", "arguments"), ACTIONS)
@pytest.mark.parametrize("client", CLIENTS)
def test_handler_runs_twice(broker, client, action, arguments):
    with worker(broker, CLIENTS[client]) as calls:
        getattr(broker.faults.after(delivery=1), action)(*arguments)
        publish(broker, b"charge")
        broker.settle(TIMEOUT)
        assert calls == [(b"charge", False), (b"charge", True)]
        broker.assert_queue("q", ready=0, unacked=0, consumers=1)


def test_handler_runs_twice_around_a_kill(broker):
    with worker(broker, with_pika) as calls:
        broker.faults.after(delivery=1).kill()
        publish(broker, b"charge")
        broker.settle(TIMEOUT)
        assert broker.killed
        broker.restart()
        broker.settle(TIMEOUT)
        assert calls == [(b"charge", False), (b"charge", True)]


def test_earlier_deliveries_are_acked_and_later_ones_are_not_handled(broker):
    with worker(broker, with_pika) as calls:
        broker.faults.after(delivery=2).abort()
        with broker._model.lock:
            publish(broker, b"1", b"2", b"3")
        broker.settle(TIMEOUT)
        assert calls == [(b"1", False), (b"2", False), (b"2", True), (b"3", True)]


@pytest.mark.integration
def test_fault_waits_for_a_handler_that_is_busy_with_an_earlier_delivery(broker, monkeypatch):
    checks = threading.Semaphore(0)
    has_reached_handler = after_handler.AfterHandlerFaults._has_reached_handler

    def count_check(*arguments):
        checks.release()
        return has_reached_handler(*arguments)

    def work_slowly(body):
        gate = threading.Lock()  # blocks in this module, as `time.sleep` would
        gate.acquire()
        for _ in range(3 if body == b"1" else 0):
            while not checks.acquire(blocking=False):
                gate.acquire(timeout=0.05)

    monkeypatch.setattr(after_handler.AfterHandlerFaults, "_has_reached_handler", count_check)
    monkeypatch.setattr(after_handler, "GRACE", 0)
    with worker(broker, with_pika, work_slowly) as calls:
        broker.faults.after(delivery=2).close_channel(406)
        with broker._model.lock:
            publish(broker, b"1", b"2")
        broker.settle(TIMEOUT)
        assert calls == [(b"1", False), (b"2", False), (b"2", True)]


@pytest.mark.integration
@pytest.mark.parametrize("settle", ["basic_nack", "basic_reject"])
def test_rejection_is_lost_like_an_ack(broker, settle):
    def reject_once(broker, handle, stop):
        with_pika(broker, handle, stop, "basic_ack" if broker.errors() else settle)

    with worker(broker, reject_once) as calls:
        broker.faults.after(delivery=1).close_channel(406)
        publish(broker, b"1")
        broker.settle(TIMEOUT)
        assert calls == [(b"1", False), (b"1", True)]
        assert "nacked by" not in str(broker.journey(None))
        assert "rejected by" not in str(broker.journey(None))


@pytest.mark.integration
@pytest.mark.parametrize("auto_ack", [False, True])
def test_consumer_that_settles_nothing_is_closed_after_its_handler_ran(
    broker, monkeypatch, auto_ack
):
    monkeypatch.setattr(after_handler, "GRACE", 0)
    broker.ignore_unacked("q")
    with worker(broker, with_pika, settle=None, auto_ack=auto_ack) as calls:
        (first,) = broker.vhosts["/"].connections
        broker.faults.after(delivery=1).close_connection()
        publish(broker, b"1")
        broker.settle(TIMEOUT)
        assert calls[0] == (b"1", False)
        assert first._close_reason().reply_code == 320
        assert first.closed


@pytest.mark.parametrize("action", ["abort", "kill"])
def test_reset_leaves_no_postponed_fault(broker, action):
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        channel.basic_consume("q", lambda *_: None)
        getattr(broker.faults.after(delivery=1), action)()
        publish(broker, b"1")
        broker.reset()
        broker.settle(0)
        assert not broker.killed
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            connection.channel()
