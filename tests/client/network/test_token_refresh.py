"""Both clients refresh a token over a socket, without any call from the application."""

from __future__ import annotations

import asyncio
import threading
from contextlib import contextmanager, suppress
from itertools import chain, repeat
from queue import SimpleQueue

import pytest

from minibroker_client import Connection, Queue, aio
from minibroker_client.exceptions import RecoverableConnectionError
from minibroker_client.network import password_calls
from minibroker_client.network.background import background
from minibroker_client.network.protocol import token_refresh
from minibroker_client.network.protocol.connection import ProtocolConnection
from minibroker_client.network.socket_connection import SocketConnection

from ...support.waiting import TIMEOUT
from ..recovery.conftest import proxy, real_broker, scheme
from ..tokens import jwt

__all__ = ["proxy", "real_broker", "scheme"]

FIRST = jwt(exp=600)


class Provider:
    """A password function that returns `FIRST`, and then blocks until the test gives a result."""

    def __init__(self):
        self.now = 0.0
        self.results = SimpleQueue()
        self.results.put(FIRST)
        self.callers = SimpleQueue()
        self.updates = SimpleQueue()
        """One item for each `connection.update-secret` that the broker has received."""

    def __call__(self):
        self.callers.put(threading.current_thread())
        result = self.results.get(timeout=TIMEOUT)
        if isinstance(result, BaseException):
            raise result
        return result

    def await_call(self):
        return self.callers.get(timeout=TIMEOUT)

    def refresh(self, now):
        self.now = now
        self.await_call()
        self.results.put(jwt(exp=now + 600))
        self.updates.get(timeout=TIMEOUT)


@pytest.fixture
def provider(monkeypatch, real_broker):
    provider = Provider()
    real_broker.add_user("me", password=FIRST)
    real_broker.set_permissions("me", "/")
    monkeypatch.setattr(real_broker, "_refresh_access", provider.updates.put)
    monkeypatch.setattr(password_calls, "time", lambda: provider.now)
    monkeypatch.setattr(token_refresh, "MAX_DELAY", 0.005)  # how often the clock is checked
    return provider


@contextmanager
def idle(url, **arguments):
    with Connection(url, **arguments) as connection:
        connection.connect()
        yield lambda: Queue("q")(connection.channel()).declare()


@contextmanager
def draining(url, **arguments):
    def drain():
        with suppress(RecoverableConnectionError):
            connection.drain_events()

    thread = threading.Thread(target=drain)
    with Connection(url, **arguments) as connection:
        connection.Consumer([Queue("q")], callbacks=[print]).consume()
        thread.start()
        yield lambda: Queue("q")(connection.channel()).declare()
    thread.join(TIMEOUT)


@contextmanager
def in_event_loop(url, **arguments):
    async def connect():
        return await aio.connect(url, **arguments)

    async def declare():
        await (await connection.channel()).declare_queue("q")

    def run(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result(TIMEOUT)

    loop = asyncio.new_event_loop()
    loop.set_debug(True)  # detects calls from the wrong thread
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    connection = run(connect())
    try:
        yield lambda: run(declare())
    finally:
        run(connection.close())
        loop.call_soon_threadsafe(loop.stop)
        thread.join(TIMEOUT)
        loop.close()


@pytest.fixture(params=[idle, draining, in_event_loop])
def connect(request, proxy, scheme, provider):
    """Return a context manager for a connection, which yields a function for one round trip."""

    @contextmanager
    def connected(heartbeat=0):
        arguments = {"userid": "me", "password": provider, "connect_timeout": TIMEOUT}
        with request.param(proxy.url(scheme), heartbeat=heartbeat, **arguments) as round_trip:
            provider.await_call()
            yield round_trip

    return connected


def test_tokens_are_refreshed_without_heartbeats_or_reconnecting(connect, provider, proxy):
    with connect() as round_trip:
        provider.refresh(now=500)
        provider.refresh(now=1000)
        round_trip()
    assert proxy.accepted == 1


def test_a_completed_call_is_handled_without_a_timer(connect, provider, monkeypatch):
    monkeypatch.setattr(password_calls, "time", chain([-1e6], repeat(500)).__next__)
    monkeypatch.setattr(token_refresh, "MAX_DELAY", 3600)
    monkeypatch.setattr(token_refresh, "CALL_TIMEOUT", 3600)
    with connect():
        provider.refresh(now=500)


@pytest.mark.parametrize("error", [OSError(FIRST), SystemExit(FIRST)], ids=["error", "exit"])
def test_a_function_that_raises_is_called_again(connect, provider, caplog, error):
    with connect() as round_trip:
        provider.now = 500
        provider.await_call()
        provider.results.put(error)
        while "cannot refresh the token" not in caplog.text:
            round_trip()
        provider.refresh(now=501)
        round_trip()
    assert FIRST not in caplog.text


@pytest.mark.sample(2)
@pytest.mark.integration
def test_a_hanging_function_delays_neither_heartbeats_nor_calls_nor_closing(
    connect, provider, monkeypatch
):
    heartbeats = SimpleQueue()
    send = ProtocolConnection.send_heartbeat
    with connect(heartbeat=2) as round_trip:
        provider.now = 500
        caller = provider.await_call()
        round_trip()
        monkeypatch.setattr(
            ProtocolConnection, "send_heartbeat", lambda self: heartbeats.put(send(self))
        )
        heartbeats.get(timeout=TIMEOUT)
    assert caller.is_alive()
    assert caller.daemon
    provider.results.put(jwt(exp=1100))
    caller.join(TIMEOUT)
    assert provider.updates.empty()


def test_an_update_on_a_broken_socket_does_not_keep_the_background_thread_busy(
    proxy, scheme, provider
):
    with idle(proxy.url(scheme), userid="me", password=provider, heartbeat=0):
        (connection,) = (
            each
            for each in background._connections
            if isinstance(each, SocketConnection) and each.protocol.address.password == FIRST
        )
        background.remove(connection)  # the test polls instead
        connection._wire.interrupt()
        connection.protocol.update_secret(FIRST)
        assert not connection.poll(0)


def test_a_failure_to_start_a_thread_is_reported_like_a_failed_call(monkeypatch):
    def start(_):
        raise RuntimeError("can't start new thread")

    woken = []
    monkeypatch.setattr(threading.Thread, "start", start)
    call = password_calls._call_in_thread(str, lambda: woken.append(True))
    assert isinstance(call.error, RuntimeError)
    assert woken
