"""The faults that wait for idle clients, and consumer crashes, with real clients."""

from __future__ import annotations

import threading
from contextlib import suppress

import aio_pika
import kombu
import pika
import pytest

import minibroker_client
from minibroker import Properties
from minibroker.errors import ConnectionForced
from minibroker.testing import TestBroker
from minibroker_client import aio

from ....support.waiting import TIMEOUT


@pytest.fixture(params=[False, True], ids=["in memory", "data directory"])
def stored_broker(request, tmp_path):
    with TestBroker(data=tmp_path if request.param else None) as broker:
        yield broker


@pytest.mark.parametrize("is_external", [False, True], ids=["own publisher", "other process"])
def test_lost_publish_waits_for_another_process_only_if_that_is_its_publisher(
    monkeypatch, is_external
):
    module = "minibroker.testing.faults.when_idle"
    with TestBroker() as broker:
        publisher, other = broker.connect(), broker.connect()
        external = {publisher if is_external else other}
        monkeypatch.setattr(f"{module}.external_connections", lambda _: external)
        monkeypatch.setattr(f"{module}.EXTERNAL_DELAY", 10 * TIMEOUT)
        broker.faults.after(publish=1).lose_publish()
        publisher.channel().publish("", "orders", b"7")
        with suppress(TimeoutError):
            broker.settle(0.1 if is_external else TIMEOUT)
        assert publisher.closed != is_external


def relay(url, stop, confirms=False, auto_ack=False):
    """Publish each order as an invoice, and reconnect until `stop` is set."""
    while not stop.is_set():
        with (
            suppress(pika.exceptions.AMQPError),
            pika.BlockingConnection(pika.URLParameters(url)) as connection,
        ):
            channel = connection.channel()
            for name in ("orders", "invoices"):
                channel.queue_declare(name, durable=True)
            if confirms:
                channel.confirm_delivery()
            for method, _, body in channel.consume("orders", auto_ack, inactivity_timeout=0.01):
                if stop.is_set():
                    return
                if method is not None:
                    channel.basic_publish("", "invoices", body)
                    if not auto_ack:
                        channel.basic_ack(method.delivery_tag)


def invoices_after_one_order(broker, *arguments):
    stop = threading.Event()
    with broker.consumers() as run:
        run(relay, broker.url, stop, *arguments, stop=stop.set)
        broker.connect().channel().publish("", "orders", b"7", Properties(delivery_mode=2))
        broker.settle()
        broker.assert_queue("orders", ready=0, unacked=0, consumers=1)
        return [each.body for each in broker.messages("invoices")]


@pytest.mark.parametrize(("confirms", "invoices"), [(False, []), (True, [b"7"])])
def test_lost_publish_is_lost_only_without_confirms(stored_broker, confirms, invoices):
    stored_broker.faults.after(publish=1, queue="invoices").lose_publish()
    assert invoices_after_one_order(stored_broker, confirms) == invoices


@pytest.mark.parametrize("action", ["lose_delivery", "restart"])
@pytest.mark.parametrize(("auto_ack", "invoices"), [(True, []), (False, [b"7"])])
def test_lost_delivery_is_lost_only_with_auto_ack(stored_broker, action, auto_ack, invoices):
    getattr(stored_broker.faults.after(delivery=1), action)()
    assert invoices_after_one_order(stored_broker, True, auto_ack) == invoices


@pytest.mark.integration
def test_restart_loses_a_confirmed_transient_message(stored_broker):
    stored_broker.faults.after(publish=1, queue="invoices").restart()
    assert invoices_after_one_order(stored_broker, True) == []
    assert stored_broker.faults.happened[-1].text == "restarted the broker"


def test_publishes_after_a_lost_one_are_lost_too(broker, channel):
    broker.faults.after(publish=2).lose_publish()
    with broker._model.lock:  # the connection cannot be dropped in between
        for body in (b"1", b"2", b"3"):
            channel.publish("", "q", body)
    broker.assert_queue("q", bodies=[b"1"])
    assert channel.connection.closed


def test_transaction_with_a_lost_publish_is_rolled_back(broker):
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True)
    channel.publish("", "q", b"input")
    channel.tx_select()
    broker.faults.after(publish=2).lose_publish()
    channel.ack(channel.get("q").entry.tag)
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    with pytest.raises(ConnectionForced):
        channel.tx_commit()
    broker.assert_queue("q", bodies=[b"input"], unacked=0)


# -- crashes


def on_blocking_pika(broker, steps):
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        for method, _, _ in channel.consume("q"):
            steps.append("before")
            channel.basic_ack(method.delivery_tag)
            steps.append("after")


def on_threaded_pika(broker, steps):
    def handle(channel, method, *_):
        steps.append("before")
        channel.basic_ack(method.delivery_tag)
        steps.append("after")

    closed = threading.Event()
    with pika.Connection(
        pika.URLParameters(broker.url), None, lambda *_: closed.set()
    ) as connection:
        connection.channel().basic_consume("q", handle)
        closed.wait(TIMEOUT)


def consume_with(library, target, steps):
    def handle(_, message):
        steps.append("before")
        message.ack()
        steps.append("after")

    with library.Connection(target) as connection:
        connection.Consumer(library.Queue("q"), callbacks=[handle]).consume()
        while True:
            connection.drain_events()


async def iterate(queue, steps):
    async for message in queue:
        steps.append("before")
        await message.ack()
        steps.append("after")


async def on_aio_pika(broker, steps):
    async with await aio_pika.connect_robust(broker.url) as connection:
        await iterate(await (await connection.channel()).get_queue("q"), steps)


async def on_own_asyncio_client(broker, steps):
    async with await aio.connect(broker.url) as connection:
        await iterate(await (await connection.channel()).declare_queue("q", durable=True), steps)


CONSUMERS = {
    "blocking pika": on_blocking_pika,
    "threaded pika": on_threaded_pika,
    "aio-pika": on_aio_pika,
    "Kombu": lambda broker, steps: consume_with(kombu, broker.url, steps),
    "own client": lambda broker, steps: consume_with(minibroker_client, broker.url, steps),
    "own client in process": lambda broker, steps: consume_with(minibroker_client, broker, steps),
    "own asyncio client": on_own_asyncio_client,
}


@pytest.mark.usefixtures("channel")
@pytest.mark.parametrize("consumer", CONSUMERS.values(), ids=CONSUMERS)
@pytest.mark.parametrize("before_the_ack", [False, True])
def test_consumer_crashes_in_its_ack_call_and_is_started_again(broker, consumer, before_the_ack):
    steps = []
    fault = broker.faults.after(ack=1)
    (fault.lose_ack() if before_the_ack else fault).crash_consumer()
    with broker.consumers() as run:
        handle = run(consumer, broker, steps)
        broker.connect().channel().publish("", "q", b"7")
        broker.settle()
        broker.assert_queue("q", ready=0, unacked=0, consumers=1)
        assert handle.is_alive()
    assert steps == (["before", "before", "after"] if before_the_ack else ["before"])


def test_crash_without_a_background_consumer_is_reported(broker, channel):
    broker.faults.after(ack=1).crash_consumer()
    channel.publish("", "q", b"7")
    channel.ack(channel.get("q").entry.tag)
    assert "requires a consumer that broker_consumer" in broker.faults.not_happened[0]
