"""Faults that close connections, abort them or leave them half-open."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import pika
import pytest

from minibroker.server import Server
from minibroker.testing import TestBroker
from minibroker.testing.faults import Faults
from minibroker.testing.faults.faulty_socket import (
    FaultySocket,
    FaultyTransport,
    abort_connection,
    socket_of,
)
from minibroker_client import Connection as Client
from minibroker_client.exceptions import ConnectionLost

from ..vhosts import new_vhost


def test_server_uses_faulty_sockets(broker: TestBroker, dial: Any) -> None:
    connection = dial()
    (accepted,) = broker.server._call_in_loop(lambda server: list(server.connections))
    assert isinstance(accepted, FaultySocket)
    assert isinstance(accepted.transport, FaultyTransport)
    connection.close()
    broker.settle()
    assert broker.server._call_in_loop(lambda server: len(server.connections)) == 0


def test_half_open_socket_is_not_read(
    broker: TestBroker, faults: Faults, dial: Callable[..., Any]
) -> None:
    channel = dial("silent").channel()
    channel.queue_declare("q")
    channel.basic_publish("", "q", b"1")
    broker.settle()
    faults.now("silent").half_open()
    channel.basic_publish("", "q", b"2")
    other = dial().channel()
    assert other.queue_declare("q", passive=True).method.message_count == 1
    channel.basic_publish("", "q", b"3")
    broker.settle()  # must not wait for data that will never be read


def first_reply_byte(url: str) -> bytes:
    """Send the AMQP protocol header. Return the reply's first byte, or b"" on a disconnect."""
    parts = urlsplit(url)
    with socket.create_connection((parts.hostname, parts.port or 0), timeout=20) as sock:
        try:
            sock.sendall(b"AMQP\0\0\x09\x01")
            return sock.recv(1)
        except ConnectionError:
            return b""


def test_client_that_connects_to_a_killed_broker_is_dropped(broker: TestBroker) -> None:
    url = broker.url
    assert first_reply_byte(url) == b"\x01"
    broker.faults.clients.down = True  # the broker is down, but its listeners are still open
    assert first_reply_byte(url) == b""
    broker.faults.clients.down = False
    assert first_reply_byte(url) == b"\x01"


def test_server_in_the_tests_event_loop_also_drops_its_clients(broker: TestBroker) -> None:
    async def probe(server: Server) -> bytes:
        return await asyncio.to_thread(first_reply_byte, server.url)

    async def main() -> None:
        async with broker.serve("127.0.0.1", 0) as server:
            url = pika.URLParameters(server.url)
            connection = await asyncio.to_thread(pika.BlockingConnection, url)
            await asyncio.to_thread(broker.kill)
            try:
                await asyncio.to_thread(connection.process_data_events, 20)
            except pika.exceptions.StreamLostError:
                assert await probe(server) == b""
            else:
                raise AssertionError("it was not cut")
            await asyncio.to_thread(broker.restart)
            assert await probe(server) == b"\x01"

    asyncio.run(main())


# -- Finding and dropping a connection's socket


def test_socket_is_known_when_a_connect_fault_fires(
    broker: TestBroker, faults: Faults, dial: Callable[..., Any]
) -> None:
    found: list[object] = []
    faults.on("connect").call(lambda case: found.append(socket_of(case.connection)))
    dial()
    (here,) = broker.server._call_in_loop(lambda server: list(server.connections))
    local = broker.connect()
    dial()
    (second,) = broker.server._call_in_loop(lambda server: server.connections - {here})
    assert found == [here, None, second]
    assert [socket_of(each) for each in (here.protocol.model, local)] == [here, None]


def test_clients_on_minibroker_urls_use_faulty_sockets(broker: TestBroker, faults: Faults) -> None:
    with Client(broker.server.native_url) as connection:
        connection.connect()
        (model,) = broker.vhosts["/"].connections
        assert [socket_of(model)] == broker.server._call_in_loop(
            lambda server: list(server.connections)
        )
        faults.now().abort()
        with pytest.raises(ConnectionLost):
            connection.SimpleQueue("q").get(timeout=20)


def test_aborted_connection_is_lost_on_both_sides(
    broker: TestBroker, faults: Faults, dial: Callable[..., Any]
) -> None:
    connection = dial()
    (model,) = broker.vhosts["/"].connections
    with faults.lock:
        abort_connection(model)
    assert model.closed
    with pytest.raises(pika.exceptions.StreamLostError):
        connection.process_data_events(20)
    local = broker.connect()
    with faults.lock:
        abort_connection(local)
    assert local.closed


def test_reset_aborts_half_open_connections(
    broker: TestBroker, faults: Faults, dial: Callable[..., Any]
) -> None:
    silent, other = dial("silent"), dial()
    faults.now("silent").half_open()
    broker.reset()
    with pytest.raises(pika.exceptions.StreamLostError):
        silent.process_data_events(20)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="reset by the test"):
        other.process_data_events(20)


# -- Immediate faults on connections


def test_now_closes_only_the_selected_connections(broker: TestBroker, faults: Faults) -> None:
    first, second, third = (broker.connect() for _ in range(3))
    third.name += " (orders)"
    faults.now(first).close_connection(541, "sorry")
    assert (first.closed, second.closed, third.closed) == (True, False, False)
    assert str(first._close_reason()) == "sorry"
    faults.now("orders").abort()
    assert (second.closed, third.closed) == (False, True)
    faults.now().close_connection()
    assert second._close_reason().reply_code == 320
    assert [each.text for each in faults.happened] == [
        "close_connection(541) of connection 1",
        "abort() of connection 3 (orders)",
        "close_connection(320) of connection 2",
    ]


def test_now_selects_connections_of_all_virtual_hosts(broker: TestBroker, faults: Faults) -> None:
    connections = [broker.connect(), new_vhost(broker, "other").connect()]
    faults.now().abort()
    assert all(connection.closed for connection in connections)


def test_unknown_connection_error_lists_the_open_connections(
    broker: TestBroker, faults: Faults
) -> None:
    with pytest.raises(
        LookupError, match="^no open connection matches 'x'; open connections: none$"
    ):
        faults.now("x").abort()
    broker.connect()
    with pytest.raises(
        LookupError, match="^no open connection matches 'x'; open connections: connection 1$"
    ):
        faults.now("x").half_open()
    with pytest.raises(ValueError, match="406 PRECONDITION_FAILED closes a channel"):
        faults.now().close_connection(406)
    with pytest.raises(ValueError, match="requires a socket"):
        faults.now().half_open()
