"""The thread in which a blocking connection's publish buffer reconnects and sends."""

from __future__ import annotations

import gc
import threading
from contextlib import suppress

import pytest

from minibroker.model.flow_control import MEMORY
from minibroker_client import Connection, Queue
from minibroker_client.exceptions import AccessRefused, RecoveryIncomplete
from minibroker_client.network.socket_connection import SocketConnection
from minibroker_client.outbox.offline import OfflineChannel
from minibroker_client.outbox.sender import OutboxSender

from ...support.waiting import TIMEOUT, wait_until
from .test_outbox import NO_DELAYS, bodies, declare


@pytest.fixture
def connection(real_broker, proxy, tmp_path):
    declare(real_broker)
    options = {"buffer": {"directory": tmp_path, "fsync": "never"}, **NO_DELAYS}
    with Connection(proxy.url(), transport_options=options) as connection:
        yield connection


def go_down(connection, proxy):
    """Begin an outage, and leave the message `b"1"` in the outbox."""
    proxy.refusing = True
    connection.collect()
    connection.Producer().publish(b"1", routing_key="q")


def wait_until_sent(connection):
    wait_until(lambda: not len(connection.buffer))


def test_closing_ends_the_thread(connection, proxy):
    go_down(connection, proxy)
    thread = connection.buffer._thread._thread
    connection.close()
    thread.join(TIMEOUT)
    assert not thread.is_alive()
    assert len(connection.buffer) == 1


def test_the_thread_of_an_empty_buffer_does_not_keep_its_connection_alive():
    connection = Connection("memory://", transport_options={"buffer": True})
    connection.Producer().publish(b"", exchange="amq.fanout")
    thread = connection.buffer._thread._thread
    del connection
    wait_until(lambda: gc.collect() is not None and not thread.is_alive())


def test_a_slow_connection_attempt_does_not_delay_a_publish(connection, proxy, monkeypatch):
    go_down(connection, proxy)
    dial, dialling, published = connection._engine.dial, threading.Event(), threading.Event()

    def dial_slowly(timeout):
        dialling.set()
        assert published.wait(TIMEOUT)
        return dial(timeout)

    monkeypatch.setattr(connection._engine, "dial", dial_slowly)
    assert dialling.wait(TIMEOUT)
    connection.Producer().publish(b"2", routing_key="q")
    proxy.refusing = False
    published.set()
    wait_until_sent(connection)


def test_a_reconnect_does_not_miss_a_declaration_in_progress(
    connection, real_broker, proxy, monkeypatch
):
    go_down(connection, proxy)
    call = OfflineChannel.call

    def call_as_the_broker_returns(channel, method):
        proxy.refusing = False
        with suppress(AssertionError):
            wait_until(lambda: not len(connection.buffer), timeout=0.2)
        return call(channel, method)

    monkeypatch.setattr(OfflineChannel, "call", call_as_the_broker_returns)
    connection.default_channel.declare_queue("new")
    wait_until_sent(connection)
    assert "new" in real_broker.vhosts["/"].queues


def test_the_application_receives_what_the_thread_could_not_restore(connection, real_broker, proxy):
    channel, cancelled_in = connection.default_channel, []
    Queue("changed")(channel).declare()
    declare(real_broker, "deleted")
    channel.consume(
        "deleted", print, on_cancel=lambda _: cancelled_in.append(threading.get_ident())
    )
    go_down(connection, proxy)
    for name in "changed", "deleted":
        real_broker.connect().channel().delete_queue(name)
    declare(real_broker, "changed", arguments={"x-max-priority": 5})
    proxy.refusing = False
    wait_until_sent(connection)
    with pytest.raises(RecoveryIncomplete, match="changed"):
        connection.drain_events(timeout=TIMEOUT)
    assert cancelled_in == [threading.get_ident()]


def test_a_rejected_login_is_logged_and_retried(connection, real_broker, proxy, caplog):
    go_down(connection, proxy)
    real_broker.add_user("guest", password="changed")
    proxy.refusing = False
    wait_until(lambda: "cannot connect, and will retry" in caplog.text)
    with pytest.raises(AccessRefused):
        connection.wait_for_confirms(TIMEOUT)
    real_broker.add_user("guest", password="guest")
    real_broker.set_permissions("guest", "/", configure=".*", write=".*", read=".*")
    wait_until_sent(connection)


def test_messages_are_sent_when_the_broker_stops_blocking(connection, real_broker):
    producer = connection.Producer(routing_key="q")
    with real_broker._lock:
        real_broker._model.flow_control.block(MEMORY, lambda: "for the test")
    producer.publish(b"1")
    with pytest.raises(TimeoutError):
        connection.wait_for_confirms(0.05)
    producer.publish(b"2")
    with real_broker._lock:
        real_broker._model.flow_control.unblock(MEMORY)
    wait_until_sent(connection)
    assert bodies(real_broker) == [b"1", b"2"]


def test_a_message_that_closes_the_channel_does_not_end_drain_events(connection, real_broker):
    producer = connection.Producer(routing_key="q")
    producer.publish(b"bad", exchange="gone")
    producer.publish(b"good")

    def is_settled():
        with suppress(TimeoutError):
            connection.drain_events(timeout=0.01)
        return len(connection.buffer) == len(connection.buffer.refused) == 1

    wait_until(is_settled)
    assert bodies(real_broker) == [b"good"]


@pytest.mark.parametrize("where", [(OutboxSender, "send"), (SocketConnection, "push")])
def test_a_stored_message_is_sent_once_although_its_publish_was_interrupted(
    connection, real_broker, monkeypatch, where
):
    def interrupt(*_):
        connection._engine.lock.acquire()  # as if the signal came at the start of a `with`
        raise KeyboardInterrupt

    producer = connection.Producer(routing_key="q")
    producer.publish(b"1")
    with monkeypatch.context() as patch:
        patch.setattr(*where, interrupt)
        with pytest.raises(KeyboardInterrupt):
            producer.publish(b"2")
    wait_until_sent(connection)
    assert bodies(real_broker) == [b"1", b"2"]
