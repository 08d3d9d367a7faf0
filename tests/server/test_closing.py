"""Races while a server starts or stops, as they occur on a slow machine."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.server import HostedServer
from minibroker.server.accepting import Acceptor
from minibroker.server.tls import ServerContext

from ..support.platforms import run_on_selector_loop

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.server import Server


def assert_closed(client: socket.socket) -> None:
    """Assert that the server has closed the socket."""
    client.settimeout(10)
    assert client.recv(1) == b""


async def during_accept(
    broker: Broker,
    context: ssl.SSLContext | None,
    then: Callable[[Server], object],
    turns: int = 0,
) -> None:
    """Accept a client, run `turns` event-loop iterations, and call `then`.

    With zero iterations, the server has not yet created the client's connection.
    """
    async with broker.serve("127.0.0.1", 0, tls=context) as server:
        (acceptor,) = server._servers
        assert isinstance(acceptor, Acceptor)
        address = acceptor.sockets[0].getsockname()
        with socket.create_connection(address) as client:
            acceptor._accept()
            for _ in range(turns):
                await asyncio.sleep(0)
            done = then(server)
            if asyncio.iscoroutine(done):
                await done
            others = asyncio.all_tasks() - {asyncio.current_task()}
            assert not others, "tasks are still pending after the server closed"
            await asyncio.to_thread(assert_closed, client)


@pytest.mark.parametrize("has_tls", [False, True])
def test_closing_drops_clients_that_are_still_being_set_up(
    realtime_broker: Broker, has_tls: bool
) -> None:
    context = ServerContext(ssl.PROTOCOL_TLS_SERVER) if has_tls else None
    run_on_selector_loop(during_accept(realtime_broker, context, lambda server: server.close()))


@pytest.mark.parametrize("loops", ["asyncio", "uvloop"])
@pytest.mark.parametrize("turns", range(4))
def test_closing_completes_while_a_client_is_being_set_up(
    realtime_broker: Broker, loops: str, turns: int
) -> None:
    async def close(server: Server) -> None:
        async with asyncio.timeout(10):
            await server.close(0.01)

    run = run_on_selector_loop if loops == "asyncio" else pytest.importorskip(loops).run
    run(during_accept(realtime_broker, None, close, turns))


def test_abort_all_drops_clients_that_are_still_being_set_up(realtime_broker: Broker) -> None:
    async def hang_up(server: Server) -> None:
        server._abort_all()
        for _ in range(10):
            await asyncio.sleep(0)
        assert not server.connections

    run_on_selector_loop(during_accept(realtime_broker, None, hang_up))


@pytest.mark.parametrize("threaded", [False, True])
def test_a_server_that_cannot_listen_everywhere_listens_nowhere(
    realtime_broker: Broker, threaded: bool
) -> None:
    anywhere = "127.0.0.1", 0
    with socket.create_server(anywhere) as taken, socket.create_server(anywhere) as free:
        mqtt, port = taken.getsockname()[1], free.getsockname()[1]
        free.close()

        async def application() -> None:
            listen = realtime_broker.listen if threaded else realtime_broker.serve
            with pytest.raises(OSError, match="in use"):
                await listen("127.0.0.1", port, mqtt=mqtt)  # type: ignore[misc]  # one of them
            assert realtime_broker._listeners == []
            socket.create_server(("127.0.0.1", port)).close()

        asyncio.run(application())


def test_two_threads_may_close_a_server(
    realtime_broker: Broker, serve: Callable[..., HostedServer], monkeypatch: pytest.MonkeyPatch
) -> None:
    server = serve(realtime_broker)
    server.close()
    # The loop is closed, and its thread is about to exit.
    monkeypatch.setattr(server._thread, "is_alive", lambda: True)
    server.close()


def test_an_error_from_a_call_in_the_loop_propagates_even_if_it_is_a_timeout(
    realtime_broker: Broker, serve: Callable[..., HostedServer]
) -> None:
    def late(_: Server) -> None:
        raise TimeoutError("on purpose")

    with pytest.raises(TimeoutError, match="on purpose"):
        serve(realtime_broker)._call_in_loop(late)


def test_a_server_that_starts_while_its_broker_closes_is_closed_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    broker = Broker()
    begin = HostedServer.__init__

    def slowly(self: HostedServer, *args: object, **kwargs: object) -> None:
        begin(self, *args, **kwargs)
        closing = threading.Thread(target=broker.close)
        closing.start()
        closing.join()

    monkeypatch.setattr(HostedServer, "__init__", slowly)
    port = broker.listen("127.0.0.1").urls[0].rpartition(":")[2]
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", int(port)))
