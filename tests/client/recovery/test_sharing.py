"""One socket connection shared by several threads and signal handlers."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.testing.waiting.threads import current_frames
from minibroker_client import Connection, Queue
from minibroker_client.exceptions import MessageReturned
from minibroker_client.transport.publishes import PublishTracker

from ...support.waiting import TIMEOUT, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from minibroker import Broker

THREADS = 4
PER_THREAD = 150


@pytest.fixture(params=["memory", "amqp", "minibroker"])
def connection(request: pytest.FixtureRequest, real_broker: Broker) -> Iterator[Connection]:
    with real_broker.listen(port=0) as server:
        where: Any = {
            "memory": real_broker, "amqp": server.url, "minibroker": server.native_url
        }[request.param]  # fmt: skip
        with Connection(where) as connection:
            yield connection


def in_threads(function: Callable[[int], Any]) -> list[Any]:
    """Call `function` concurrently in `THREADS` threads, and return the results."""
    start = threading.Barrier(THREADS)

    def run(number: int) -> Any:
        start.wait(TIMEOUT)
        return function(number)

    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(run, range(THREADS), timeout=TIMEOUT))


@pytest.mark.integration
@pytest.mark.parametrize("confirm", [False, True])
def test_threads_publish_on_one_connection(connection: Connection, confirm: bool) -> None:
    channel = connection.default_channel
    channel.declare_queue("q")
    if confirm:
        channel.confirm_select()

    def publish(thread: int) -> None:
        for number in range(PER_THREAD):
            channel.publish("", "q", b"%d %d" % (thread, number))

    in_threads(publish)
    found = [channel.get("q", no_ack=True) for _ in range(THREADS * PER_THREAD)]
    bodies = [tuple(map(int, message.body.split())) for message in found if message is not None]
    assert sorted(bodies) == [
        (thread, number) for thread in range(THREADS) for number in range(PER_THREAD)
    ]
    for thread in range(THREADS):
        assert [number for each, number in bodies if each == thread] == list(range(PER_THREAD))


def test_a_draining_thread_may_republish_another_threads_return(
    connection: Connection,
) -> None:
    channel = connection.default_channel
    channel.declare_queue("q")
    channel.confirm_select()
    was_returned, confirmed = threading.Event(), channel._lifecycle.transport.confirmed

    def publish_again(*_: object) -> None:
        was_returned.set()
        channel.publish("", "q", b"again", mandatory=True)

    def after_the_return(number: int, timeout: float | None) -> bool:
        assert was_returned.wait(TIMEOUT)
        return confirmed(number, timeout)

    channel.events["basic_return"].add(publish_again)
    channel._lifecycle.transport = PatchedChannel(
        channel._lifecycle.transport, confirmed=after_the_return
    )
    first = partial(channel.publish, "", "nowhere", b"first", mandatory=True)
    threads = [
        threading.Thread(target=function, daemon=True)
        for function in (connection.drain_events, first)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(10)
    assert not any(thread.is_alive() for thread in threads)
    assert channel.queue_declare("q", passive=True).message_count == 1


def test_a_publisher_immediately_gets_a_return_that_another_thread_read(
    connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    channel = connection.default_channel
    channel.confirm_select()
    raw, stolen, recorded = channel._lifecycle.transport, [], []
    record_return = PublishTracker.record_return

    def record(*arguments: Any) -> bool:
        recorded.append(record_return(*arguments))
        return recorded[-1]

    monkeypatch.setattr(PublishTracker, "record_return", record)

    def read() -> None:
        try:
            while not recorded:
                with suppress(TimeoutError):
                    connection.drain_events(0.005)
        except MessageReturned as error:
            stolen.append(error)

    def publish(*arguments: Any) -> int:
        number = raw.publish(*arguments)
        reader.start()
        wait_until(lambda: recorded or stolen)
        reader.join(0.02)
        return number

    reader = threading.Thread(target=read)
    channel._lifecycle.transport = PatchedChannel(raw, publish=publish)
    with pytest.raises(MessageReturned):
        channel.publish("", "nowhere", b"", mandatory=True)
    reader.join(TIMEOUT)
    assert not stolen


def test_a_failed_publishs_return_is_not_raised_by_the_next(
    connection: Connection,
) -> None:
    channel = connection.default_channel
    channel.declare_queue("q")
    channel.confirm_select()
    raw = channel._lifecycle.transport

    def fails_when_it_is_sent(*arguments: Any) -> int:
        raw.confirmed(raw.publish(*arguments), TIMEOUT)
        raise ConnectionResetError

    channel._lifecycle.transport = PatchedChannel(raw, publish=fails_when_it_is_sent)
    with pytest.raises(ConnectionResetError):
        channel.publish("", "nowhere", b"", mandatory=True)
    channel._lifecycle.transport = raw
    channel.publish("", "q", b"", mandatory=True)


class PatchedChannel:
    """A wrapper for a transport channel that overrides some of its methods."""

    def __init__(self, raw: Any, **methods: Any) -> None:
        self._raw = raw
        vars(self).update(methods)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._raw, name)


def test_each_thread_gets_its_own_returned_message(connection: Connection) -> None:
    channel = connection.default_channel
    channel.declare_queue("q")
    channel.confirm_select()

    def publish(thread: int) -> list[bool]:
        outcomes = []
        for number in range(20):
            key = "q" if (thread + number) % 2 else "nowhere"
            try:
                channel.publish("", key, b"", mandatory=True)
            except MessageReturned as error:
                outcomes.append(key == error.routing_key == "nowhere")
            else:
                outcomes.append(key == "q")
        return outcomes

    assert in_threads(publish) == [[True] * 20] * THREADS


def test_concurrent_calls_each_get_their_own_reply(connection: Connection) -> None:
    channel = connection.default_channel

    def ask(thread: int) -> list[int]:
        name = f"q{thread}"
        channel.declare_queue(name)
        for _ in range(thread):
            channel.publish("", name, b"")
        return [channel.declare_queue(name, passive=True).message_count for _ in range(20)]

    assert in_threads(ask) == [[thread] * 20 for thread in range(THREADS)]


@pytest.mark.integration
def test_workers_ack_while_another_thread_drains(connection: Connection) -> None:
    total = THREADS * PER_THREAD
    queue = Queue("q", durable=False)
    for number in range(total):
        connection.Producer().publish(number, routing_key="q", declare=[queue])
    done: Counter[int] = Counter()
    with ThreadPoolExecutor(THREADS) as pool:

        def work(body: int, message: Any) -> None:
            connection.Producer().publish(body, routing_key="results", declare=[Queue("results")])
            message.ack()

        handed = []
        with connection.Consumer(
            queue, callbacks=[lambda *got: handed.append(pool.submit(work, *got))], prefetch_count=7
        ):
            while len(handed) < total:
                connection.drain_events(timeout=TIMEOUT)
            for each in handed:
                each.result(TIMEOUT)
    assert connection.default_channel.declare_queue("q", passive=True, durable=False) == ("q", 0, 0)
    with connection.SimpleQueue(Queue("results"), no_ack=True) as results:
        for _ in range(total):
            done[results.get(timeout=TIMEOUT).payload] += 1
    assert done == Counter(range(total))


def start_waiting(
    connection: Connection, wait: Callable[[], Any]
) -> tuple[threading.Thread, list[Any]]:
    """Start `wait` in a thread. Return the thread and a list that receives its result or error."""
    ended: list[Any] = []
    begun = threading.Event()

    def run() -> None:
        begun.set()
        try:
            ended.append(wait())
        except Exception as error:  # noqa: BLE001 -- checked by the test
            ended.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    assert begun.wait(TIMEOUT)
    return thread, ended


def test_closing_wakes_the_thread_that_waits(connection: Connection) -> None:
    jobs = connection.SimpleQueue("jobs")
    jobs.put("first")
    jobs.get(timeout=TIMEOUT).ack()
    thread, ended = start_waiting(connection, lambda: jobs.get(timeout=TIMEOUT))
    connection.close()
    thread.join(TIMEOUT)
    assert isinstance(ended[0], connection.connection_errors)
    assert not isinstance(ended[0], TimeoutError)


def test_recover_does_not_reconnect_after_an_explicit_close(
    connection: Connection,
) -> None:
    with connection.clone(transport_options={"recover": True}) as recovering:
        queue = Queue("q", durable=False)
        consumer = recovering.Consumer(queue, callbacks=[lambda _, message: message.ack()])
        consumer.consume()
        recovering.Producer().publish("", routing_key="q")
        recovering.drain_events(timeout=TIMEOUT)
        thread, ended = start_waiting(recovering, lambda: recovering.drain_events(timeout=TIMEOUT))
        wait_until(lambda: is_draining(thread))
        recovering.close()
        thread.join(TIMEOUT)
        assert isinstance(ended[0], recovering.connection_errors)
        assert not isinstance(ended[0], TimeoutError)
        assert not recovering.connected


def is_draining(thread: threading.Thread) -> bool:
    """Return whether the thread is inside the transport's `drain` method."""
    frame = current_frames().get(thread.ident or 0)
    while frame is not None:
        if frame.f_code.co_name == "drain":
            return True
        frame = frame.f_back
    return False


def test_cancelling_wakes_the_thread_that_drains(connection: Connection) -> None:
    if connection.parameters.transport == "memory":
        pytest.skip("an in-process broker does not wake the waiting thread")
    consumer = connection.Consumer(Queue("q", durable=False), callbacks=[print])
    consumer.consume()
    thread, ended = start_waiting(connection, lambda: connection.drain_events(timeout=TIMEOUT))
    wait_until(lambda: is_draining(thread))
    consumer.cancel()
    thread.join(TIMEOUT)
    assert ended == [None]


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signal")
def test_a_signal_handler_closes_the_connection_that_waits(connection: Connection) -> None:
    jobs = connection.SimpleQueue("jobs")
    jobs.put("first")
    jobs.get(timeout=TIMEOUT).ack()
    old = signal.signal(signal.SIGUSR1, lambda *_: connection.close())
    timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1))
    timer.start()
    try:
        with pytest.raises(connection.connection_errors) as caught:
            jobs.get(timeout=TIMEOUT)
        assert not isinstance(caught.value, TimeoutError)
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, old)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signal")
def test_a_signal_handler_publishes_while_the_connection_waits(connection: Connection) -> None:
    jobs = connection.SimpleQueue("jobs")
    jobs.put("first")
    jobs.get(timeout=TIMEOUT).ack()
    old = signal.signal(signal.SIGUSR1, lambda *_: jobs.put("from the handler"))
    timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1))
    timer.start()
    try:
        assert jobs.get(timeout=TIMEOUT).payload == "from the handler"
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, old)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signal")
def test_a_handler_that_interrupts_the_reading_may_send_and_close_but_not_wait(
    real_broker: Broker, scheme: str
) -> None:
    with real_broker.listen(port=0) as server:
        url = server.url if scheme == "amqp" else server.native_url
        connection = Connection(url)
        channel = connection.default_channel
        channel.declare_queue("q")
        protocol: Any = channel._usable_transport.connection
        receive, closed_states = protocol.receive, []

        def interrupted(data: bytes) -> None:
            protocol.receive = receive
            with pytest.raises(RuntimeError, match="still sent"):
                channel.publish("", "q", b"from the handler")
            with pytest.raises(RuntimeError, match="Set a flag"):
                channel.declare_queue("q", passive=True)
            connection.close()
            closed_states.append(protocol.closed)
            receive(data)

        protocol.receive = interrupted
        with pytest.raises(connection.connection_errors):
            channel.declare_queue("other")
        assert closed_states == [True]
    message = real_broker.connect().channel().get("q", no_ack=True)
    assert message is not None
    assert message.entry.message.body == b"from the handler"


def test_a_channel_may_be_opened_while_the_connection_iterates_its_channels() -> None:
    class Opening(dict[str, Any]):
        def values(self) -> Any:
            opened.append(connection.channel())  # simulates another thread
            return super().values()

    with Connection("memory://") as connection:
        opened = [connection.channel() for _ in range(3)]
        for channel in opened:
            channel._lifecycle.consumers.active = Opening()
        assert not connection._engine.lifecycle.is_consumed("q")
        assert len(opened) == 6
