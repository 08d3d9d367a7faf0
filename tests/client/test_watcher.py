"""`Connection.watch`: consuming from an event loop that waits on a descriptor or a callback."""

from __future__ import annotations

import itertools
import queue
import select
import threading
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.shared import take_over
from minibroker_client import Connection
from minibroker_client import watcher as watcher_module
from minibroker_client.blocking import event_sources
from minibroker_client.exceptions import (
    ConnectionForced,
    NotAllowed,
    NotFound,
    OperationalError,
    RecoverableConnectionError,
)
from minibroker_client.transport import wakeups

from ..support.forking import FORK_MARKS, run_in_fork
from ..support.waiting import TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from minibroker import Broker, ManualClock

RECOVER = {"recover": True, "interval_start": 0, "interval_step": 0}
everywhere = pytest.mark.parametrize("kind", ["local", "amqp", "native"])
on_sockets = pytest.mark.parametrize("kind", ["amqp", "native"])


class App:
    """A program that consumes the queue `q`, and an event loop for it."""

    def __init__(self, connection: Connection, **consume: Any) -> None:
        self.connection = connection
        self.watcher = connection.watch()
        self.channel = connection.channel()
        self.bodies: list[bytes] = []
        self.hook: Callable[[], object] = lambda: None
        self.channel.declare_queue("q", durable=True)
        self.channel.consume("q", self.on_delivery, **consume)

    def on_delivery(self, delivery: Any) -> None:
        assert threading.current_thread() is threading.main_thread()
        self.bodies.append(delivery.message.body)
        if not delivery.consumer.no_ack:
            self.channel.ack(delivery.tag)
        self.hook()

    def is_woken(self, timeout: float = 0) -> bool:
        return bool(select.select([self.watcher], [], [], timeout)[0])

    def run_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            assert self.is_woken(TIMEOUT), "the event loop was not woken"
            self.watcher.dispatch()

    def expect(self, *bodies: bytes) -> None:
        self.run_until(lambda: len(self.bodies) >= len(bodies))
        assert self.bodies == list(bodies)

    def run_until_idle(self) -> None:
        self.run_until(lambda: not self.is_woken())


@pytest.fixture
def kind() -> str:
    return "local"


@pytest.fixture
def target(kind: str, broker: Broker) -> Any:
    if kind == "local":
        return broker
    server = broker.listen()
    return server.url if kind == "amqp" else server.native_url


@pytest.fixture
def start(target: Any) -> Iterator[Callable[..., App]]:
    before = set(threading.enumerate())
    with ExitStack() as stack:

        def start(options: Any = None, url: Any = target, **consume: Any) -> App:
            app = App(stack.enter_context(Connection(url, transport_options=options)), **consume)
            stack.enter_context(app.watcher)
            return app

        yield start
    join_watcher_threads(before)


def join_watcher_threads(before: set[threading.Thread]) -> None:
    for thread in set(threading.enumerate()) - before:
        if thread.name in {"minibroker-reader", "minibroker-wakeup", "minibroker-reconnect"}:
            thread.join(TIMEOUT)
            assert not thread.is_alive()


def publish(broker: Broker, *bodies: bytes) -> None:
    with broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q", durable=True)
        for body in bodies:
            channel.publish("", "q", body)


def disconnect(broker: Broker) -> None:
    (connection,) = broker.connections()
    broker.close_connection(connection._address, "for a test")


# -- Waking


@everywhere
def test_a_message_from_another_connection_wakes_the_loop(start: Any, broker: Broker) -> None:
    app = start()
    for count in range(1, 4):
        app.run_until_idle()
        publish(broker, b"m")
        app.expect(*[b"m"] * count)


@pytest.mark.parametrize("url", ["memory://watched", "file://{}"])
def test_embedded_urls_can_be_watched(start: Any, url: str, tmp_path: Path) -> None:
    url = url.format(tmp_path.as_uri().removeprefix("file://"))
    app = start(url=url)
    app.run_until_idle()
    with Connection(url) as other:
        other.channel().publish("", "q", b"m", {"delivery_mode": 2})
    app.expect(b"m")


@everywhere
def test_events_from_before_the_watch_are_dispatched(start: Any) -> None:
    app = start()
    app.watcher.close()
    app.channel.publish("", "q", b"m")
    app.channel.declare_queue("q", durable=True)
    with app.connection.watch() as app.watcher:
        app.expect(b"m")


@on_sockets
def test_a_delivery_read_during_another_call_wakes_the_loop(
    start: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_sources.SocketSource, "_run", lambda self: self._interrupt.close())
    app = start()
    app.run_until_idle()
    app.channel.publish("", "q", b"m")
    app.channel.declare_queue("q", durable=True)
    assert app.is_woken(TIMEOUT)
    app.expect(b"m")


@everywhere
def test_a_broker_timer_wakes_the_loop(start: Any, clock: ManualClock) -> None:
    app = start()
    arguments = {
        "x-message-ttl": 1000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q",
    }  # fmt: skip
    app.channel.declare_queue("later", durable=True, arguments=arguments)
    app.channel.publish("", "later", b"m")
    app.channel.declare_queue("q", durable=True)
    app.run_until_idle()
    clock.advance("2s")
    app.expect(b"m")


@everywhere
def test_heartbeats_and_replies_do_not_wake_the_loop(start: Any, clock: ManualClock) -> None:
    app = start()
    app.run_until_idle()
    for _ in range(3):
        clock.advance("31s")
        app.channel.declare_queue("q", durable=True)
    assert not app.is_woken()


@everywhere
def test_a_scheduling_function_is_called_outside_all_locks(target: Any, broker: Broker) -> None:
    before = set(threading.enumerate())
    calls: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
    returned, received = threading.Semaphore(0), list[Any]()

    def schedule(call: Callable[[], None]) -> None:  # blocks until the loop responds, as Tk does
        calls.put(call)
        returned.acquire(timeout=TIMEOUT)

    with Connection(target) as connection:
        watcher, channel = connection.watch(schedule), connection.channel()
        channel.declare_queue("q", durable=True)
        channel.consume("q", received.append, no_ack=True)
        for count in range(1, 4):
            publish(broker, b"m")
            while len(received) < count:
                calls.get(timeout=TIMEOUT)()
                returned.release()
        with pytest.raises(ValueError, match="no descriptor"):
            watcher.fileno()
    returned.release()
    join_watcher_threads(before)


def test_a_scheduling_function_that_fails_is_called_again(
    connection: Connection, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = threading.Semaphore(0)

    def schedule(_: object) -> None:
        raise RuntimeError("main thread is not in main loop")

    monkeypatch.setattr(wakeups.logger, "exception", lambda _: calls.release())
    channel = connection.channel()
    channel.declare_queue("q", durable=True)
    channel.consume("q", lambda _: None, no_ack=True)
    connection.watch(schedule)
    assert calls.acquire(timeout=TIMEOUT)
    publish(broker, b"m")
    assert calls.acquire(timeout=TIMEOUT)


# -- Dispatching


@everywhere
def test_a_backlog_is_dispatched_in_time_slices(
    start: Any, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    bodies = [b"%04d" % number * 1000 for number in range(300)]
    publish(broker, *bodies)
    app = start(no_ack=True)
    ticks = itertools.count(step=watcher_module.TIME_SLICE / 5)
    monkeypatch.setattr(watcher_module, "monotonic", ticks.__next__)
    while (count := len(app.bodies)) < len(bodies):
        assert app.is_woken(TIMEOUT)
        app.watcher.dispatch()
        assert len(app.bodies) <= count + 6
    assert app.bodies == bodies


def test_an_embedded_broker_delivers_a_backlog_in_parts(start: Any, broker: Broker) -> None:
    publish(broker, *[bytes(100_000)] * 20)
    app = start()
    assert broker.vhosts["/"].queues["q"].message_count > 10
    app.watcher.close()
    assert broker.vhosts["/"].queues["q"].message_count == 0


@everywhere
def test_drain_events_still_works(start: Any, broker: Broker) -> None:
    publish(broker, *[bytes(100_000)] * 20)
    app = start()
    while len(app.bodies) < 20:
        app.connection.drain_events(timeout=TIMEOUT)
    publish(broker, b"m")
    app.run_until(lambda: app.bodies[-1] == b"m")


@everywhere
@pytest.mark.parametrize("error", [KeyError, TimeoutError])
def test_dispatching_continues_after_a_callback_raises(
    start: Any, broker: Broker, error: type[Exception]
) -> None:
    def fail_once() -> None:
        app.hook = lambda: None
        raise error

    app = start(RECOVER)
    app.hook = fail_once
    publish(broker, b"1", b"2")
    with pytest.raises(error):
        app.expect(b"1", b"2")
    app.expect(b"1", b"2")


def test_an_event_that_another_thread_takes_is_not_an_error(
    start: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    app, answers = start(), iter([True, True, False])
    monkeypatch.setattr(event_sources.LocalSource, "pending", lambda _: next(answers))
    app.watcher.dispatch()


@everywhere
def test_a_nested_event_loop_does_not_run_callbacks(start: Any, broker: Broker) -> None:
    def modal_dialog() -> None:
        app.hook = lambda: None
        publish(broker, b"2")
        app.channel.declare_queue("q", durable=True)
        app.run_until_idle()
        assert app.bodies == [b"1"]

    app = start()
    app.hook = modal_dialog
    publish(broker, b"1")
    app.expect(b"1", b"2")


@everywhere
def test_consumers_restart_after_a_channel_error_in_another_call(
    start: Any, broker: Broker
) -> None:
    app = start()
    app.run_until_idle()
    with pytest.raises(NotFound):
        app.channel.declare_queue("missing", passive=True)
    publish(broker, b"m")
    app.expect(b"m")


# -- Connection loss


@everywhere
def test_the_descriptor_survives_recovery(start: Any, broker: Broker) -> None:
    app = start(RECOVER)
    descriptor = app.watcher.fileno()
    for count in range(1, 3):
        disconnect(broker)
        publish(broker, b"m")
        app.expect(*[b"m"] * count)
        app.channel.declare_queue("q", durable=True)  # the broker has the ack
    assert app.watcher.fileno() == descriptor


@everywhere
def test_without_recover_a_loss_is_raised_once_until_the_application_reconnects(
    start: Any, broker: Broker, kind: str
) -> None:
    app = start()
    disconnect(broker)
    with pytest.raises(RecoverableConnectionError if kind == "local" else ConnectionForced):
        app.run_until(lambda: False)
    app.run_until_idle()
    publish(broker, b"m")
    app.connection.ensure_connection()
    app.expect(b"m")


@on_sockets
def test_an_aborted_connection_is_recovered(start: Any, broker: Broker) -> None:
    app = start(RECOVER)
    lost = app.connection._engine.transport_connection
    lost.abort()
    app.run_until(lambda: app.connection.connected)
    publish(broker, b"m")
    app.expect(b"m")


@everywhere
@pytest.mark.parametrize("then", ["wait", "reconnect", "close"])
def test_a_slow_connection_attempt_does_not_block_the_loop(
    start: Any, broker: Broker, then: str
) -> None:
    app, before = start(RECOVER), set(threading.enumerate())
    dial, dialling, proceed = app.connection._engine.dial, threading.Event(), threading.Event()

    def slow_dial(_timeout) -> Any:
        del app.connection._engine.dial
        dialling.set()
        assert proceed.wait(TIMEOUT)
        dialled.append(dial())
        return dialled[0]

    dialled: list[Any] = []
    app.connection._engine.dial = slow_dial
    disconnect(broker)
    app.run_until(lambda: app.watcher._redialler)
    assert dialling.wait(TIMEOUT)
    publish(broker, b"m")
    if then == "reconnect":
        app.connection.ensure_connection()
        app.expect(b"m")
    elif then == "close":
        app.connection.close()
    proceed.set()
    if then == "wait":
        app.expect(b"m")
    else:
        app.connection.close()
        join_watcher_threads(before)
        assert dialled[0].closed


@everywhere
def test_reconnecting_reports_failures_and_stops_at_max_retries(start: Any, broker: Broker) -> None:
    threads: list[threading.Thread] = []
    options = {"max_retries": 2, "errback": lambda *_: threads.append(threading.current_thread())}
    app = start(RECOVER | options)

    def refuse(_timeout) -> None:
        raise ConnectionRefusedError("refused")

    app.connection._engine.dial = refuse
    disconnect(broker)
    with pytest.raises(OperationalError, match="refused"):
        app.run_until(lambda: False)
    assert threads == [threading.main_thread()] * 2
    app.run_until_idle()


@everywhere
def test_an_error_that_retrying_cannot_resolve_is_raised(start: Any, broker: Broker) -> None:
    app = start(RECOVER)
    app.connection.virtual_host = "missing"
    disconnect(broker)
    with pytest.raises(NotAllowed):
        app.run_until(lambda: False)
    app.run_until_idle()


def test_reconnecting_fails_over(broker: Broker) -> None:
    first, second = broker.listen(), broker.listen()
    with Connection([first.url, second.native_url], transport_options=RECOVER) as connection:
        app = App(connection)
        with app.watcher:
            first.close()
            publish(broker, b"m")
            app.expect(b"m")


@pytest.mark.integration
def test_the_broker_process_of_a_shared_directory_is_replaced(start: Any, tmp_path: Path) -> None:
    url = f"{tmp_path.as_uri()}?shared=true"
    app = start(url=url)
    lost = app.connection._engine.transport_connection
    try:
        take_over(tmp_path).release()  # ends the broker process
        app.run_until(lambda: lost.closed and app.connection.connected)
        with Connection(url) as other:
            other.channel().publish("", "q", b"m")
        app.expect(b"m")
    finally:
        app.connection.close()
        take_over(tmp_path).release()


# -- Closing


@everywhere
def test_closing_the_connection_in_a_callback_keeps_the_descriptor_valid_and_quiet(
    start: Any, broker: Broker
) -> None:
    app = start(RECOVER)
    app.hook = app.connection.close
    publish(broker, b"1", b"2")
    app.expect(b"1")
    app.run_until_idle()
    assert app.bodies == [b"1"]
    assert app.connection.is_closed


@everywhere
def test_closing_the_watcher_keeps_the_connection_open(start: Any, broker: Broker) -> None:
    app = start()
    with pytest.raises(RuntimeError, match="already has a watcher"):
        app.connection.watch()
    app.watcher.close()
    with pytest.raises(ValueError, match="closed"):
        app.watcher.fileno()
    publish(broker, b"m")
    app.watcher.dispatch()
    assert not app.bodies
    app.connection.drain_events(timeout=TIMEOUT)
    assert app.bodies == [b"m"]


@pytest.mark.integration
@everywhere
@FORK_MARKS[0]
@FORK_MARKS[1]
def test_a_forked_child_does_not_disturb_the_parent(start: Any, broker: Broker) -> None:
    def child() -> object:
        app.watcher.dispatch()
        app.watcher.close()
        return app.bodies

    app = start(RECOVER)
    app.run_until_idle()
    publish(broker, b"1")
    assert app.is_woken(TIMEOUT)
    assert run_in_fork(child) == "[]"
    app.expect(b"1")
    publish(broker, b"2")
    app.expect(b"1", b"2")


def test_a_transport_that_cannot_wake_a_loop_is_rejected(
    connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    transport = connection.connect()._engine.transport_connection
    monkeypatch.setattr(transport, "has_local_broker", False)
    for _ in range(2):
        with pytest.raises(NotImplementedError, match="drain_events in a worker thread"):
            connection.watch()
