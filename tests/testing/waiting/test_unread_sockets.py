"""Pending client data is read before a query or fault, and nothing else is waited for."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from urllib.parse import urlsplit

import pika
import pytest

from minibroker.server import Server
from minibroker.testing import TestBroker
from minibroker.testing.faults import Faults
from minibroker.testing.waiting.unread_bytes import has_unread, wait_until_read

from ...support.platforms import requires

Publish = Callable[[bytes], None]


def test_methods_without_a_reply_are_processed(broker: TestBroker) -> None:
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q")
        for number in range(1, 21):
            channel.basic_publish("", "q", bytes(200_000))
            wait_until_read(broker._hosted)
            assert broker.vhosts["/"].queues["q"].message_count == number


def test_client_disconnect_is_processed(broker: TestBroker) -> None:
    address = broker.server.url.partition("://")[2].partition("/")[0].split(":")
    for _ in range(20):
        client = socket.create_connection((address[0], int(address[1])))
        client.sendall(b"AMQP\x00\x00\x09\x01")
        assert client.recv(1)
        client.close()
        wait_until_read(broker._hosted)
        assert broker.server._call_in_loop(lambda server: len(server.connections)) == 0


def test_an_unacked_delivery_is_not_waited_for(broker: TestBroker) -> None:
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q")
        channel.basic_publish("", "q", b"1")
        channel.basic_get("q")
        start = time.monotonic()
        wait_until_read(broker._hosted, timeout=60)
        assert time.monotonic() - start < 30
        broker.assert_queue("q", unacked=1)


def test_client_with_paused_reading_is_skipped(broker: TestBroker) -> None:
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    channel = connection.channel()
    channel.queue_declare("q")
    broker.faults.now().half_open()
    channel.basic_publish("", "q", b"1")
    start = time.monotonic()
    wait_until_read(broker._hosted, timeout=60)
    assert time.monotonic() - start < 30
    broker.assert_queue("q", ready=0)
    broker.faults.now().abort()
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        connection.process_data_events(time_limit=5)


def test_wait_times_out_while_holding_the_broker_lock(broker: TestBroker) -> None:
    with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("q")
        with broker.vhosts["/"].lock:
            channel.basic_publish("", "q", b"1")
            wait_until_read(broker._hosted, timeout=0.05)
        broker.assert_queue("q", ready=1)


def test_closed_servers_are_skipped(broker: TestBroker) -> None:
    broker.server.close()
    wait_until_read(broker._hosted)


@requires("readable listening sockets in its event loop")
def test_client_that_is_not_yet_accepted_is_waited_for(broker: TestBroker) -> None:
    def connect(server: Server) -> bool:  # runs in the loop, which cannot accept meanwhile
        clients.append(socket.create_connection(("127.0.0.1", urlsplit(server.urls[0]).port)))
        return has_unread(server)

    clients: list[socket.socket] = []
    assert not broker.server._call_in_loop(has_unread)
    assert broker.server._call_in_loop(connect)
    wait_until_read(broker._hosted)
    assert broker.server._call_in_loop(lambda server: len(server.connections)) == 1
    clients[0].close()


@pytest.fixture
def publish_unread(broker: TestBroker, monkeypatch: pytest.MonkeyPatch) -> Iterator[Publish]:
    """Yield a publish function whose data stays unread until the server's next `_call_in_loop`.

    This simulates a busy machine.
    """
    server, called = broker.server, threading.Event()
    call_in_loop = server._call_in_loop
    monkeypatch.setattr(
        server, "_call_in_loop", lambda *arguments: (called.set(), call_in_loop(*arguments))[1]
    )
    connection = pika.BlockingConnection(pika.URLParameters(broker.url))
    channel = connection.channel()
    channel.queue_declare("q", durable=True)

    def publish(body: bytes) -> None:
        suspended = threading.Event()
        called.set()
        called.clear()
        server.call_soon(lambda _: (suspended.set(), called.wait()))
        suspended.wait()
        channel.basic_publish("", "q", body, pika.BasicProperties(delivery_mode=2))

    yield publish
    called.set()
    with suppress(pika.exceptions.AMQPError):
        connection.close()


def test_fault_does_not_affect_data_sent_before_it(
    broker: TestBroker, publish_unread: Publish
) -> None:
    publish_unread(b"before")
    broker.faults.after(publish=1).drop_message()
    publish_unread(b"after")
    broker.assert_queue("q", bodies=[b"before"])


@pytest.mark.parametrize(
    "has_happened",
    [
        lambda faults: bool(faults.happened),
        lambda faults: not faults.not_happened,
        lambda faults: not faults._take_unused(),
        lambda faults: "drop_message" in str(faults),
        lambda faults: faults.clear() or faults.count == 1,
    ],
    ids=["happened", "not_happened", "take_unused", "str", "clear"],
)
def test_fault_history_includes_data_sent_after_the_fault(
    broker: TestBroker, publish_unread: Publish, has_happened: Callable[[Faults], bool]
) -> None:
    broker.faults.after(publish=1).drop_message()
    publish_unread(b"1")
    assert has_happened(broker.faults)


@pytest.mark.parametrize(
    "go_wrong",
    [TestBroker.kill, lambda it: it.faults.now().abort(), lambda it: it.faults.block().optional()],
    ids=["kill", "abort", "block"],
)
def test_pending_data_is_read_before_an_immediate_fault(
    broker: TestBroker, publish_unread: Publish, go_wrong: Callable[[TestBroker], None]
) -> None:
    publish_unread(b"1")
    go_wrong(broker)
    broker.assert_queue("q", bodies=[b"1"])
    broker.faults.release()
