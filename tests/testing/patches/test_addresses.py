"""Redirecting hard-coded broker addresses to a test broker.

The tests only use addresses of sockets that they opened themselves, or names that do not exist.
"""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator

import aio_pika
import amqp
import pika
import pytest

from minibroker.testing import TestBroker
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection


@pytest.fixture
def other_listener() -> Iterator[socket.socket]:
    """Yield a listening loopback socket that represents another program."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


def port_of(listening: socket.socket) -> int:
    port: int = listening.getsockname()[1]
    return port


def has_no_connections(listening: socket.socket) -> bool:
    try:
        listening.accept()[0].close()
    except BlockingIOError:
        return True
    return False


def by_pika(url: str) -> None:
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        connection.channel().queue_declare("q")


def by_pika_in_a_thread(url: str) -> None:
    with pika.Connection(pika.URLParameters(url)) as connection:
        connection.channel().queue_declare("q")


def by_py_amqp(url: str) -> None:
    with amqp.Connection(url.partition("//")[2].rstrip("/")) as connection:
        connection.channel().queue_declare("q", auto_delete=False)


def by_our_client(url: str) -> None:
    with Connection(url) as connection:
        connection.channel()._usable_transport.call(QueueDeclare("q"))


async def use_aio_pika(url: str) -> None:
    async with await aio_pika.connect(url) as connection:
        await (await connection.channel()).declare_queue("q")


def by_aio_pika(url: str) -> None:
    asyncio.run(use_aio_pika(url))


def by_uvloop(url: str) -> None:
    pytest.importorskip("uvloop").run(use_aio_pika(url))


CLIENTS = [by_pika, by_pika_in_a_thread, by_py_amqp, by_our_client, by_aio_pika, by_uvloop]


@pytest.mark.parametrize("declare", CLIENTS)
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "rabbitmq.invalid"])
def test_connection_reaches_the_test_broker_and_not_the_original_address(
    other_listener: socket.socket, declare: Callable[[str], None], host: str
) -> None:
    url = f"amqp://{host}:{port_of(other_listener)}/"
    with TestBroker() as broker, broker.instead_of(url):
        declare(url)
        broker.assert_queue("q", ready=0)
    assert has_no_connections(other_listener)


def test_redirect_ends_with_the_context(other_listener: socket.socket) -> None:
    with TestBroker() as broker, broker.instead_of(f"amqp://localhost:{port_of(other_listener)}"):
        pass
    with socket.create_connection(("localhost", port_of(other_listener))):
        assert not has_no_connections(other_listener)


def test_other_addresses_are_not_redirected(other_listener: socket.socket) -> None:
    with (
        TestBroker() as broker,
        broker.instead_of("amqp://rabbitmq.invalid"),
        socket.create_connection(("127.0.0.1", port_of(other_listener))),
    ):
        assert not has_no_connections(other_listener)


def test_leftover_thread_is_refused(other_listener: socket.socket) -> None:
    """Simulate a worker that keeps reconnecting, each time from a new thread."""
    ended, errors = threading.Event(), []

    def connect() -> None:
        try:
            socket.create_connection(("127.0.0.1", port_of(other_listener))).close()
        except ConnectionRefusedError as error:
            errors.append(str(error))

    def work() -> None:
        ended.wait()
        again = threading.Thread(target=connect)
        again.start()
        again.join()

    worker = threading.Thread(target=work)
    with TestBroker() as broker, broker.instead_of(f"amqp://localhost:{port_of(other_listener)}"):
        worker.start()
    ended.set()
    worker.join()
    assert has_no_connections(other_listener)
    assert "was redirected to the broker of a test that has finished" in errors[0]


def test_virtual_host_and_user_of_the_url_are_created() -> None:
    url = "amqp://shop:secret@rabbitmq.invalid/orders"
    with TestBroker() as broker, broker.instead_of(url):
        by_pika(url)
        broker.at("orders").assert_queue("q", ready=0)
        broker.connect("/").close()  # guest can still log in
        by_pika(broker.url)


def test_thread_of_a_later_test_can_use_a_formerly_redirected_port() -> None:
    with TestBroker() as later:
        url = later.url
        with TestBroker() as ended, ended.instead_of(url):
            pass
        with later.instead_of("amqp://rabbitmq.invalid/"):
            by_pika(url)  # pika resolves the name in a thread
        later.assert_queue("q", ready=0)


def test_latest_redirect_of_an_address_wins() -> None:
    url = "amqp://rabbitmq.invalid/"
    with TestBroker() as first, first.instead_of(url):
        with TestBroker() as second, second.instead_of(url):
            by_pika(url)
            second.assert_queue("q", ready=0)
        by_pika(url)
        first.assert_queue("q", ready=0)


def test_amqps_url_is_rejected() -> None:
    with (
        TestBroker() as broker,
        pytest.raises(ValueError, match="'amqps'"),
        broker.instead_of("amqps://rabbitmq.invalid"),
    ):
        pass


WRAPPED = """
import functools, socket, threading
from minibroker.testing.patches.addresses import redirected

start = threading.Thread.start
threading.Thread.start = functools.wraps(start)(lambda self: start(self))
free = ("127.0.0.1", 0)
with socket.create_server(free) as other, socket.create_server(free) as ours:
    with redirected(*other.getsockname(), ours.getsockname()[1]):
        with socket.create_connection(other.getsockname()) as client:
            assert client.getpeername() == ours.getsockname()
"""


@pytest.mark.integration
def test_redirect_works_if_another_library_wraps_thread_start() -> None:
    subprocess.run([sys.executable, "-c", WRAPPED], check=True)


def test_existing_user_gets_access_to_a_recreated_virtual_host() -> None:
    url = "amqp://shop:secret@rabbitmq.invalid/orders"
    with TestBroker() as broker:
        for _ in range(2):
            with broker.instead_of(url):
                by_pika(url)
            broker.connect("orders").close()
            broker.reset()  # a reset preserves users
