"""Sockets that can be half open, and that are cut while there is no broker."""

from __future__ import annotations

import asyncio
import socket
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pika

from minibroker.testing.faults.sockets import FaultySocket
from minibroker.testing.faults.transport import FaultyTransport

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.server import Server
    from minibroker.testing import TestBroker
    from minibroker.testing.faults import Faults


def test_a_broker_under_test_has_sockets_that_fail(broker: TestBroker, dial: Any) -> None:
    connection = dial()
    (made,) = broker.server.ask(lambda server: list(server.connections))
    assert isinstance(made, FaultySocket)
    assert isinstance(made.transport, FaultyTransport)
    assert list(broker.faults.clients.sockets) == [made]
    connection.close()
    broker.settle()
    assert broker.server.ask(lambda server: len(server.connections)) == 0
    assert not broker.faults.clients.sockets


def test_nothing_that_comes_through_a_half_open_socket_is_read(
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
    broker.settle()  # nobody is going to read it


def greeted(url: str) -> bytes:
    """What a server says to somebody who begins to speak AMQP; nothing if it hangs up."""
    parts = urlsplit(url)
    with socket.create_connection((parts.hostname, parts.port or 0), timeout=20) as made:
        try:
            made.sendall(b"AMQP\0\0\x09\x01")
            return made.recv(1)
        except ConnectionError:
            return b""


def test_who_comes_while_there_is_no_broker_is_cut(broker: TestBroker) -> None:
    url = broker.url
    assert greeted(url) == b"\x01"
    broker.faults.clients.down = True  # as between the end of a broker and that of its listeners
    assert greeted(url) == b""
    broker.faults.clients.down = False
    assert greeted(url) == b"\x01"


def test_a_server_in_the_loop_of_a_test_cuts_its_clients_as_well(broker: TestBroker) -> None:
    async def ask(server: Server) -> bytes:
        return await asyncio.to_thread(greeted, server.url)

    async def main() -> None:
        async with broker.serve("127.0.0.1", 0) as server:
            url = pika.URLParameters(server.url)
            connection = await asyncio.to_thread(pika.BlockingConnection, url)
            await asyncio.to_thread(broker.kill)
            try:
                await asyncio.to_thread(connection.process_data_events, 20)
            except pika.exceptions.StreamLostError:
                assert await ask(server) == b""
            else:
                raise AssertionError("it was not cut")
            await asyncio.to_thread(broker.restart)
            assert await ask(server) == b"\x01"

    asyncio.run(main())
