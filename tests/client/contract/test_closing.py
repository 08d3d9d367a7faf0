"""Closing ends every call that waits or retries, and the connection does not reopen itself."""

from __future__ import annotations

import asyncio
import gc
from contextlib import nullcontext
from functools import partial
from math import inf

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.exceptions import OperationalError, RecoverableConnectionError
from minibroker_client.lifecycle.connection import ConnectionState

from ...support.waiting import wait_until
from .clients import QUICK_RETRIES, TIMEOUT


def test_closing_is_final_for_channels_and_can_be_repeated(connection, channel):
    closed = connection.channel()
    closed.close()
    closed.close()
    assert (closed.closed, channel.closed) == (True, False)
    lifecycle = connection.lifecycle
    connection.close()
    connection.close()
    assert (lifecycle.state, connection.connected) == (ConnectionState.CLOSED, False)
    assert channel.closed
    with pytest.raises(RecoverableConnectionError, match="closed"):
        channel.publish("", "q", b"x")


@pytest.mark.sample(3)
@pytest.mark.parametrize("during_outage", [False, True])
def test_closing_ends_a_wait_in_another_thread_or_task(client, endpoint, recovering, during_outage):
    channel = recovering.channel()
    channel.declare_queue("q", durable=True)
    waiting = channel.start_waiting("q")
    if during_outage:
        endpoint.go_down()
        client.run_until(lambda: endpoint.attempts >= 3)
    recovering.close()
    with pytest.raises(RecoverableConnectionError, match="closed"):
        client.result(waiting)
    assert not recovering.connected


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
def test_closing_ends_a_wait_if_the_reconnect_loop_stops_first(client, endpoint, recovering):
    channel, real = recovering.channel(), recovering.real
    channel.declare_queue("q", durable=True)
    waiting = channel.start_waiting("q")
    endpoint.go_down()
    client.run_until(lambda: endpoint.attempts >= 3)
    close = real._close

    async def close_after_the_loop():
        if real._reconnecting is not None:
            await asyncio.wait([real._reconnecting])
        await close()

    real._close = close_after_the_loop
    recovering.close()
    with pytest.raises(RecoverableConnectionError, match="closed"):
        client.result(waiting)


# -- calls of the blocking client that retry


def publish_with_retry(connection, retry):
    return partial(connection.Producer().publish, 1, "q", retry=True, retry_policy=retry)


def ensure(connection, retry):
    producer = connection.Producer()
    return partial(connection.ensure(producer, producer.publish, **retry), 1, "q")


def autoretry(connection, retry):
    return connection.autoretry(lambda channel: channel.get("q"), **retry)


def ensure_connection(connection, retry):
    return partial(connection.ensure_connection, **retry)


def default_channel(connection, retry):
    return lambda: connection.default_channel


def drain_events(connection, retry):
    return connection.drain_events


def wait_for_confirms(connection, retry):
    return connection.wait_for_confirms


OPTIONS = {drain_events: {"recover": True}, wait_for_confirms: {"buffer": True}}
CALLS = [
    publish_with_retry, ensure, autoretry, ensure_connection, default_channel, drain_events,
    wait_for_confirms,
]  # fmt: skip


@pytest.mark.sample(7)
@pytest.mark.parametrize("client", ["blocking"], indirect=True)
@pytest.mark.parametrize("endpoint", ["memory", "amqp"], indirect=True)
@pytest.mark.parametrize(
    ("prepare", "closer"),
    [
        (prepare, closer)
        for prepare in CALLS
        for closer in ("thread", "pool", "errback", "password")
    ],
)
@pytest.mark.filterwarnings("ignore:.* is not limited by the option")
def test_closing_ends_a_call_that_retries(client, endpoint, prepare, closer, caplog):
    def close_from(source):
        if source == closer and endpoint.attempts > earlier_attempts and not closes:
            closes.append(source)
            endpoint.come_up()  # a further attempt would succeed
            with discarding:
                connection.close()

    def password():
        close_from("password")
        return "guest"

    closes, earlier_attempts = [], inf
    # An errback runs while an exception is being handled, so `close` logs instead of raising.
    is_logged = prepare is wait_for_confirms and closer == "errback"
    is_raised = prepare is wait_for_confirms and not is_logged
    discarding = pytest.raises(OperationalError) if is_raised else nullcontext()
    retry = {**QUICK_RETRIES, "errback": lambda *_: close_from("errback")}
    options = {**retry, "connect_retries_timeout": 2 * TIMEOUT, **OPTIONS.get(prepare, {})}
    template = Connection(endpoint.url, password=password, transport_options=options)
    pool = template.Pool(limit=1)
    with pool.acquire() if closer == "pool" else template as connection:
        Queue("q")(connection.default_channel).declare()
        call = prepare(connection, retry)
        endpoint.go_down()
        wait_until(
            lambda: connection._engine.notice_loss() or not connection.connected, timeout=TIMEOUT
        )
        if prepare is wait_for_confirms:
            connection.Producer().publish(1, "q")
        earlier_attempts = endpoint.attempts
        retrying = client.start(call)
        if closer in {"thread", "pool"}:
            wait_until(lambda: endpoint.attempts >= earlier_attempts + 3, timeout=TIMEOUT)
            connection.connect_timeout = 0.01  # how long a buffer delays closing
            with discarding:
                pool.force_close_all() if closer == "pool" else connection.close()
            connection.connect_timeout = TIMEOUT
        with pytest.raises(RecoverableConnectionError, match="closed"):
            client.result(retrying)
        assert connection.is_closed
        assert not connection.connected
        assert endpoint.take_all("q") == []
        assert ("messages were discarded" in caplog.text) == is_logged
        if closer != "pool":  # as in Kombu, an explicit later use connects again
            endpoint.come_up()
            connection.Producer().publish(b"later", "q")
            connection.wait_for_confirms(TIMEOUT)
            wait_until(lambda: b"later" in endpoint.take_all("q"), timeout=TIMEOUT)


# -- calls of the asyncio client


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
def test_closing_ends_the_calls_that_wait_for_a_reconnect(client, endpoint, recovering):
    channel = recovering.channel(confirm=True).real
    endpoint.go_down()
    recovering.wait_for_loss()
    calls = [
        client.start(recovering.real.channel),
        client.start(channel.get, "q"),
        client.start(channel.publish, "", "q", b"x"),
    ]
    client.call(asyncio.sleep, 0)
    recovering.close()
    for call in calls:
        with pytest.raises(RecoverableConnectionError, match="closed"):
            client.result(call)


@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
@pytest.mark.parametrize("endpoint", ["memory", "amqp"], indirect=True)
def test_closing_from_a_password_function_ends_the_reconnect(client, endpoint):
    def password():
        if client.connections:
            closing = asyncio.run_coroutine_threadsafe(connection.real.close(), client.loop)
            closing.result(TIMEOUT)
            closes.append(closing)
        return "guest"

    closes = []
    connection = client.connect(endpoint, recover=True, password=password)
    endpoint.cut()
    client.run_until(lambda: closes)
    assert (connection.connected, endpoint.attempts) == (False, 1)


CANCELLED_CALLS = {
    "connection.channel": lambda channel, _: channel.connection.channel(),
    "connection.close": lambda channel, _: channel.connection.close(),
    "close": lambda channel, _: channel.close(),
    "declare_queue": lambda channel, _: channel.declare_queue("other"),
    "publish": lambda channel, _: channel.publish("", "q", b"x"),
    "get": lambda channel, _: channel.get("q"),
    "consume": lambda channel, _: channel.consume("q", print),
    "cancel": lambda channel, _: channel.cancel("tag"),
    "iterator.close": lambda _, iterator: iterator.close(),
}


@pytest.mark.sample(3)
@pytest.mark.parametrize("client", ["asyncio"], indirect=True)
@pytest.mark.parametrize("endpoint", ["amqp", "minibroker"], indirect=True)
@pytest.mark.parametrize("recover", [False, True])
@pytest.mark.parametrize("name", CANCELLED_CALLS)
def test_a_loss_after_a_cancelled_call_reports_nothing_to_the_loop(client, endpoint, recover, name):
    """`asyncio.shield` reports the error of a future that nothing awaits."""
    connection = client.connect(endpoint, recover)
    channel = connection.channel(confirm=True)
    channel.declare_queue("q")
    channel.consume("q", print, tag="tag")
    channel.qos(2)  # so that the iterator has a consumer to cancel
    iterator = client.call(client.call(channel.real.declare_queue, "q").iterator().__aenter__)
    endpoint.proxy.discarding = True
    call = client.start(CANCELLED_CALLS[name], channel.real, iterator)
    for _ in range(3):
        client.call(asyncio.sleep, 0)
    assert call.cancel()
    client.run_until(call.done)
    endpoint.go_down()
    client.run_until(lambda: not (connection.connected or connection.real.undoing.tasks))
    connection.close()
    del call
    gc.collect(1)  # a future reports an error that was never retrieved when it is collected
    assert client.loop_errors == []
