"""A test suite for a process that eventlet or gevent patches; `test_green.py` runs it."""

import os

if os.environ["PATCH"] == "module":  # after pytest has loaded the plugin and the test kit
    exec(os.environ["PATCH_CODE"])

import asyncio
import socket
import threading
from contextlib import suppress
from importlib import import_module

import amqp
import pytest

library = import_module(os.environ["LIBRARY"])


def connect(address):
    host, port = address.split(":")
    if host == "localhost":  # never contact a real server if the redirect is broken
        assert socket.getaddrinfo(host, int(port))[0][4][1] != int(port)
    connection = amqp.Connection(address)
    connection.connect()
    return connection


def work(broker, handle):
    """Consume until the broker closes, and reconnect after each fault."""
    while not broker.closed:
        with suppress(Exception):
            connection = connect(f"{broker.host}:{broker.port}")
            channel = connection.channel()
            channel.basic_consume("q", callback=handle)
            while True:
                connection.drain_events()
        library.sleep(0.01)


def start(broker, handle, **arguments):
    channel = broker.connect().channel()
    channel.declare_queue("q", durable=True, arguments=arguments)
    library.spawn(work, broker, handle)
    broker.settle(consumed=["q"])
    return channel


def test_clock_waits_for_a_sleeping_greenlet(broker, broker_clock):
    times = []

    def fail(message):
        library.sleep(0.01)
        times.append(broker_clock.now())
        message.channel.basic_reject(message.delivery_tag, requeue=False)

    to = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "retry"}
    channel = start(broker, fail, **to)
    back = {**to, "x-dead-letter-routing-key": "q", "x-message-ttl": 60_000}
    channel.declare_queue("retry", arguments=back)
    channel.publish("", "q", b"1")
    broker_clock.advance("3m")
    assert [each - times[0] for each in times] == [0, 60_000, 120_000, 180_000]


@pytest.mark.parametrize("action", ["abort", "close_connection", "kill"])
def test_fault_reaches_the_handler(broker, action):
    calls = []

    def handle(message):
        calls.append(message.delivery_info["redelivered"])
        message.channel.basic_ack(message.delivery_tag)

    channel = start(broker, handle, **{"x-queue-type": "quorum"})
    getattr(broker.faults.after(delivery=1), action)()
    channel.publish("", "q", b"1")
    broker.settle()
    if broker.killed:
        broker.restart()
        broker.settle()
    assert calls == [False, True]


def test_several_servers_and_an_event_loop_run_together(broker, broker_server):
    async def start_server():
        loop = asyncio.get_running_loop()
        assert broker.url
        await broker.settle_async()
        assert asyncio.get_running_loop() is loop

    asyncio.run(start_server())
    for each in (broker, broker_server):
        with connect(f"{each.host}:{each.port}") as connection:
            channel = connection.channel()
            channel.queue_declare("together", durable=True)
            channel.basic_publish(amqp.Message(b"1"), routing_key="together")
            each.assert_queue("together", bodies=[b"1"])


def test_localhost_is_redirected(broker_server):
    with connect("localhost:5672") as connection:
        connection.channel().queue_declare("redirected", durable=True)
        broker_server.assert_queue("redirected", ready=0)


def test_other_address_is_redirected(broker):
    with broker.instead_of("amqp://localhost:1"), connect("localhost:1") as connection:
        connection.channel().queue_declare("q", durable=True)
        broker.assert_queue("q", ready=0)


def test_background_consumer(broker, broker_consumer):
    def consume():
        connection = connect(f"{broker.host}:{broker.port}")
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        channel.basic_consume("q", callback=lambda each: channel.basic_ack(each.delivery_tag))
        try:
            while True:
                connection.drain_events()
        finally:
            threading.Event().wait(0.05)  # exits later than the kit's first check

    broker_consumer(consume)
    broker.connect().channel().publish("", "q", b"1")
    broker.settle()
    broker.assert_queue("q", ready=0, unacked=0)


@pytest.mark.broker(clock="system", data=True)
def test_system_clock_and_data_directory(broker):
    with connect(f"{broker.host}:{broker.port}") as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True, arguments={"x-message-ttl": 10})
        channel.basic_publish_confirm(amqp.Message(b"1", delivery_mode=2), routing_key="q")
        broker.assert_queue("q", ready=0, within=30)
