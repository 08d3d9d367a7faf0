"""Waiting for deliveries and events, directly or in a Kombu hub."""

from __future__ import annotations

import select
import threading
from collections.abc import Iterator
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker.errors import ConnectionForced
from minibroker.kombu import use
from minibroker.kombu.kombu_connection import WakeupPipe

if TYPE_CHECKING:
    from minibroker.testing import TestBroker

kombu: Any = import_module("kombu")
hubs: Any = import_module("kombu.asynchronous.hub")
exceptions: Any = import_module("amqp.exceptions")


def kill(connection: Any) -> None:
    """Force a connection to close, as an operator or a broker shutdown does."""
    connection.connection.inner.close(ConnectionForced("for a reason"))


def test_drain_events_times_out(connection: Any) -> None:
    with pytest.raises(TimeoutError, match=r"within 0\.001 seconds"):
        connection.drain_events(timeout=0.001)


def test_delivery_wakes_a_waiting_thread(connection: Any, channel: Any) -> None:
    got: list[Any] = []
    channel.queue_declare("q", auto_delete=False)
    channel.basic_consume("q", callback=got.append)

    def publish() -> None:
        with kombu.Connection("minibroker://") as other:
            kombu.Producer(other).publish("late", routing_key="q")

    publisher = threading.Thread(target=publish)
    publisher.start()
    connection.drain_events(timeout=20)
    publisher.join()
    assert len(got) == 1


def test_closing_wakes_a_waiting_thread(connection: Any) -> None:
    connection.connect()
    end = threading.Thread(target=kill, args=(connection,))
    end.start()
    with pytest.raises(exceptions.ConnectionForced, match="for a reason"):
        connection.drain_events(timeout=20)
    end.join()


def test_close_raises_an_error_before_kombu_reconnects(connection: Any, channel: Any) -> None:
    kill(connection)
    assert connection.connected  # the close has not been reported yet
    with pytest.raises(exceptions.RecoverableConnectionError):
        channel.queue_declare("q")
    assert not connection.connected
    assert connection.default_channel.queue_declare("q").queue == "q"
    assert connection.connected


def test_pending_deliveries_are_handled_before_the_close_error(
    connection: Any, channel: Any
) -> None:
    got: list[Any] = []
    channel.queue_declare("q")
    channel.basic_consume("q", callback=got.append, no_ack=True)
    channel.basic_publish(channel.prepare_message("1"), "", "q")
    kill(connection)
    connection.drain_events(timeout=0)
    assert len(got) == 1
    with pytest.raises(exceptions.ConnectionForced):
        connection.drain_events(timeout=0)


def test_a_channel_cannot_be_opened_on_a_connection_that_has_ended(connection: Any) -> None:
    connection.connect()
    kill(connection)
    with pytest.raises(exceptions.RecoverableConnectionError, match="already closed"):
        connection.channel()
    assert connection.channel().is_open


def test_ensure_recovers_a_consumer_whose_connection_was_killed(
    connection: Any, default_broker: TestBroker
) -> None:
    got: list[Any] = []
    queue = kombu.Queue("q", durable=True)
    consumer = kombu.Consumer(connection, [queue], on_message=got.append)

    def drain(connection: Any) -> None:
        if not got:
            connection.drain_events(timeout=20)

    with consumer:
        kill(connection)
        with kombu.Connection("minibroker://") as other:
            kombu.Producer(other).publish("a", routing_key="q", declare=[queue])
        connection.ensure(consumer, drain, max_retries=3)(connection)
    assert got[0].payload == "a"


def test_blocked_and_unblocked_callbacks_are_called() -> None:
    notifications: list[Any] = []
    options = {
        "on_blocked": notifications.append,
        "on_unblocked": lambda: notifications.append("free"),
    }
    with (
        Broker(memory_limit=100) as small,
        use(small),
        kombu.Connection("minibroker://", transport_options=options) as connection,
    ):
        channel = connection.channel()
        channel.queue_declare("q")
        channel.basic_publish(channel.prepare_message("x" * 1000), "", "q")
        connection.drain_events(timeout=0)
        channel.queue_purge("q")
        connection.drain_events(timeout=0)
    assert notifications == ["low on memory", "free"]


def test_blocking_events_without_callbacks_are_ignored() -> None:
    with (
        Broker(memory_limit=100) as small,
        use(small),
        kombu.Connection("minibroker://") as connection,
    ):
        channel = connection.channel()
        channel.queue_declare("q")
        channel.basic_publish(channel.prepare_message("x" * 1000), "", "q")
        channel.queue_purge("q")
        connection.drain_events(timeout=0)
        connection.drain_events(timeout=0)


# -- an event loop


@pytest.fixture
def hub() -> Any:
    instance = hubs.Hub()
    instance.call_repeatedly(0.01, lambda: None)  # limits how long `run_once` blocks
    yield instance
    instance.close()


def test_delivery_wakes_the_hub(connection: Any, channel: Any, hub: Any) -> None:
    got: list[Any] = []
    channel.queue_declare("q", auto_delete=False)
    channel.basic_consume("q", callback=got.append)
    channel.basic_publish(channel.prepare_message("there already"), "", "q")
    connection.register_with_event_loop(hub)
    while not got:
        hub.run_once()

    def publish() -> None:
        with kombu.Connection("minibroker://") as other:
            for _ in range(100):
                kombu.Producer(other).publish("a", routing_key="q")

    publisher = threading.Thread(target=publish)
    publisher.start()
    while len(got) < 101:
        hub.run_once()
    publisher.join()


def test_closing_wakes_the_hub(connection: Any, hub: Any) -> None:
    connection.connect()
    connection.register_with_event_loop(hub)
    kill(connection)
    hub.propagate_errors = connection.connection_errors

    def run() -> None:
        while True:
            hub.run_once()

    with pytest.raises(exceptions.ConnectionForced):
        run()


def test_unregistered_hub_is_not_woken(connection: Any, hub: Any) -> None:
    connection.connect()
    connection.register_with_event_loop(hub)
    assert len(hub.readers) == 1
    connection.transport.unregister_from_event_loop(connection.connection, hub)
    connection.transport.unregister_from_event_loop(connection.connection, hub)
    assert not hub.readers


def test_closing_twice_does_nothing(connection: Any, hub: Any) -> None:
    low = connection.connect()
    connection.register_with_event_loop(hub)
    channel = connection.channel()
    low.close()
    low.close()
    assert not channel.is_open
    assert not low.connected


# -- the pipe that wakes a hub


@pytest.fixture
def pipe() -> Iterator[WakeupPipe]:
    instance = WakeupPipe()
    yield instance
    instance.close()


def ready(pipe: WakeupPipe) -> bool:
    return bool(select.select([pipe.fileno()], [], [], 0)[0])


def test_pipe_is_readable_from_a_write_until_it_is_cleared(pipe: WakeupPipe) -> None:
    assert not ready(pipe)
    pipe.write()
    assert ready(pipe)
    pipe.clear()
    assert not ready(pipe)
    pipe.clear()
    pipe.write()
    assert ready(pipe)


def test_pipe_never_fills(pipe: WakeupPipe) -> None:
    for _ in range(100_000):
        pipe.write()
    pipe.clear()
    assert not ready(pipe)


def test_pipe_closes_its_descriptors() -> None:
    instance = WakeupPipe()
    instance.close()
    assert instance.fileno() == instance._writer.fileno() == -1
