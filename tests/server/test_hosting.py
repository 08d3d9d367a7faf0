"""Starting and stopping a server in its own thread or in an application's event loop."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from minibroker import Broker
from minibroker.errors import ConnectionForced
from minibroker.server import HostedServer, ServerSettings
from minibroker.server.amqp import AMQPConnection
from minibroker.server.hosting import Address
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ..support.invariants import check_invariants
from ..support.raw_client import RawClient
from .pair import publish_frames

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

FREE_PORT = Address("localhost", 0, None, None)


@pytest.fixture
def broker() -> Iterator[Broker]:
    """Yield a broker that uses the system clock."""
    with Broker() as broker:
        yield broker
        check_invariants(broker)


def assert_serving(url: str) -> None:
    """Assert that a client can connect, declare a queue and disconnect."""
    with RawClient(url) as client:
        client.open(1)
        client.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
        client.close_gracefully()


def assert_not_listening(url: str) -> None:
    with pytest.raises((ConnectionRefusedError, FileNotFoundError)):
        RawClient(url)


# -- In a dedicated thread


def test_a_server_listens_until_its_with_block_ends(broker: Broker) -> None:
    with broker.listen(port=0) as server:
        assert server.url == server.urls[0]
        assert server.url.startswith("amqp://127.0.0.1:")
        assert repr(server) == f"<HostedServer {' '.join(server.urls)}>"
        for url in server.urls:
            assert_serving(url)
    for url in server.urls:
        assert_not_listening(url)


def test_a_server_may_be_closed_twice(broker: Broker) -> None:
    server = broker.listen(port=0)
    server.close()
    server.close()
    assert_not_listening(server.url)


def test_a_broker_that_closes_ends_its_servers() -> None:
    broker = Broker()
    servers = [broker.listen(port=0), broker.listen(port=0)]
    with RawClient(servers[0].url) as client:
        client.open()
        thread = threading.Thread(target=broker.close)
        thread.start()
        (received,) = client.read(1)
        text = "CONNECTION_FORCED - broker forced connection closure with reason 'shutdown'"
        assert received.method == spec.ConnectionClose(320, text, 0, 0)
        client.send(method_frame(0, spec.ConnectionCloseOk()))
        assert client.receive() == b""
        thread.join()
    for server in servers:
        assert_not_listening(server.url)
    assert [each for each in threading.enumerate() if each.name == "minibroker-server"] == []


def test_closing_disconnects_clients_that_do_not_reply(broker: Broker) -> None:
    server = broker.listen(port=0)
    with RawClient(server.url) as client:
        client.open()
        server.close(timeout=0.05)
        assert len(client.read_until_closed()) == 1


def test_several_servers_share_one_broker(broker: Broker, short_tmp_path: Path) -> None:
    path = str(short_tmp_path / "s")
    with broker.listen(port=0) as one, broker.listen(port=0) as other, broker.listen(unix=path):
        assert one.url != other.url
        with RawClient(one.url) as publisher, RawClient(f"amqp+unix://{path}") as consumer:
            publisher.open(1)
            consumer.open(1)
            publisher.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
            consumer.ask(1, spec.BasicConsume("q", "t"), spec.BasicConsumeOk)
            publisher.ask(1, spec.ConfirmSelect(), spec.ConfirmSelectOk)
            publisher.send(publish_frames(1, b"across", key="q"))
            assert publisher.read(1)[0].method == spec.BasicAck(1)
            assert consumer.read(1)[0].body == b"across"
        assert_serving(other.url)


def test_a_unix_socket_is_removed_when_the_server_closes(
    broker: Broker, short_tmp_path: Path
) -> None:
    path = short_tmp_path / "s"
    with broker.listen(unix=str(path)) as server:
        assert server.url == f"amqp+unix://{path}"
        assert_serving(server.url)
    assert not path.exists()
    with broker.listen(unix=str(path)) as server:
        path.unlink()  # simulates removal by another process
    assert_not_listening(server.url)


@pytest.mark.parametrize("method", ["listen", "serve"])
def test_tls_on_a_unix_socket_is_rejected(
    broker: Broker, short_tmp_path: Path, method: str
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with pytest.raises(ValueError, match="tls does not apply to a Unix socket"):
        getattr(broker, method)(unix=str(short_tmp_path / "s"), tls=context)


def test_with_tls_the_unencrypted_management_port_is_on_localhost(broker, monkeypatch) -> None:
    monkeypatch.setattr("minibroker.management.serve", serve := Mock())
    for tls, host in (None, "127.0.0.1"), (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), "localhost"):
        with broker.listen("127.0.0.1", tls=tls, management=0):
            assert serve.call_args.args[1] == host


def test_a_port_in_use_raises_in_the_calling_thread(broker: Broker) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        before = set(threading.enumerate())
        with pytest.raises(OSError, match="in use"):
            broker.listen("127.0.0.1", port)
        assert set(threading.enumerate()) <= before


def test_a_closed_broker_cannot_listen() -> None:
    broker = Broker()
    broker.close()
    with pytest.raises(ConnectionForced):
        broker.listen(port=0)
    with pytest.raises(ConnectionForced):
        broker.serve(port=0)


@pytest.mark.parametrize("uvloop", [True, False])
def test_both_event_loops_work(broker: Broker, uvloop: bool) -> None:
    if uvloop:
        pytest.importorskip("uvloop")
    with HostedServer(broker, FREE_PORT, uvloop=uvloop) as server:
        assert_serving(server.url)


def test_clients_are_offered_the_configured_settings(broker: Broker) -> None:
    settings = ServerSettings(channel_max=7)
    with broker.listen(port=0, settings=settings) as server, RawClient(server.url) as client:
        client.send(b"AMQP\x00\x00\x09\x01")
        client.read(1)
        start_ok = spec.ConnectionStartOk({}, "PLAIN", b"\0guest\0guest")
        assert client.ask(0, start_ok, spec.ConnectionTune).channel_max == 7


# -- In an application's event loop


async def async_assert_serving(url: str) -> None:
    """Call `assert_serving` in a thread, so that the event loop keeps running."""
    await asyncio.to_thread(assert_serving, url)


def test_a_server_in_the_loop_of_an_application_ends_when_it_is_closed(broker: Broker) -> None:
    async def application() -> list[str]:
        server = await broker.serve(port=0)
        await async_assert_serving(server.url)
        await server.close()
        await server.close()
        return server.urls

    for url in asyncio.run(application()):
        assert_not_listening(url)


def test_a_server_in_the_loop_of_an_application_ends_with_its_block(broker: Broker) -> None:
    async def application() -> str:
        async with broker.serve(port=0) as server:
            await async_assert_serving(server.url)
        return server.url

    assert_not_listening(asyncio.run(application()))


def test_a_broker_that_closes_ends_the_servers_in_the_loop_too() -> None:
    async def application() -> str:
        broker = Broker()
        server = await broker.serve(port=0)
        client: Any = await asyncio.to_thread(lambda: RawClient(server.url).open())
        with client:
            broker.close()
            (received,) = await asyncio.to_thread(client.read, 1)
            assert received.method.reply_code == 320
            await asyncio.to_thread(client.send, method_frame(0, spec.ConnectionCloseOk()))
            assert await asyncio.to_thread(client.receive) == b""
        await server._closer  # type: ignore[misc]  # it was started
        return server.url

    assert_not_listening(asyncio.run(application()))


def test_a_broker_may_close_after_the_loop_of_its_server() -> None:
    broker = Broker()

    async def application() -> None:
        async with broker.serve(port=0):
            pass

    asyncio.run(application())
    broker.close()


def test_a_listen_error_is_raised_in_the_application(broker: Broker) -> None:
    async def application() -> None:
        with pytest.raises(OSError, match="."):
            await broker.serve(unix="/no/such/folder/s")

    asyncio.run(application())


def test_a_server_in_a_loop_and_one_in_a_thread_share_the_broker(broker: Broker) -> None:
    async def application() -> None:
        with broker.listen(port=0) as threaded:
            async with broker.serve(port=0) as looped:
                await async_assert_serving(looped.url)
                await async_assert_serving(threaded.url)

    asyncio.run(application())


def test_a_socket_path_in_use_stays_with_its_owner(broker: Broker, short_tmp_path: Path) -> None:
    here = short_tmp_path / "socket"
    path = str(here)

    async def application() -> None:
        async with broker.serve(unix=path), broker.serve(port=0) as other:
            with pytest.raises(OSError, match="in use"):
                await other.listen_unix(path)
            await other.close()
            assert here.is_socket()

    asyncio.run(application())


def test_a_server_continues_after_a_callback_stops_its_loop(
    broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    def leave(_: object) -> None:
        raise SystemExit("a callback")

    def fail(_: object) -> None:
        raise ZeroDivisionError("on purpose")

    with broker.listen(port=0) as server:
        with RawClient(server.url) as before:
            before.open(1)
            for _ in range(3):
                server.call_soon(leave)
                server.call_soon(fail)
            before.ask(1, spec.QueueDeclare("q", durable=True), spec.QueueDeclareOk)
            before.close_gracefully()
        assert_serving(server.url)
    lines = [record.getMessage() for record in caplog.records]
    assert sum("SystemExit: a callback" in line for line in lines) == 1
    assert sum("ZeroDivisionError: on purpose" in line for line in lines) == 1
    assert len(lines) == 2


def test_a_server_closes_even_if_closing_a_connection_fails(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise ZeroDivisionError("on purpose")

    with broker.listen(port=0) as server, RawClient(server.url) as client:
        client.open(1)
        with monkeypatch.context() as patch:
            patch.setattr(AMQPConnection, "lost", fail)
            patch.setattr(AMQPConnection, "fail", fail)
            server.close()
    assert "ZeroDivisionError: on purpose" in caplog.text


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
def test_a_server_has_the_host_and_port_of_its_url(realtime_broker: Broker, host: str) -> None:
    with realtime_broker.listen(host) as server:
        assert server.url == f"amqp://{server.host}:{server.port}"
