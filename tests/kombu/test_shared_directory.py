"""Kombu connections to a shared data directory: durability, callbacks, threads and forks."""

from __future__ import annotations

import itertools
import os
import select
import signal
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from minibroker import Broker, shared
from minibroker.errors import LogLocked
from minibroker.shared import connecting

from ..support.forking import FORK_MARKS, run_in_fork
from ..support.freezing import freeze
from ..support.waiting import TIMEOUT

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")

CONFIRMS = pytest.mark.parametrize("confirm", [True, False], ids=["confirms", "round trip"])


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    yield f"minibroker+{tmp_path.as_uri()}?fsync=never"
    shared.stop_if_idle(tmp_path)


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Broker]:
    """Serve the directory from an in-process broker, which starts faster than a subprocess."""
    with Broker(data=tmp_path, fsync="never") as broker:
        broker.share()
        yield broker


@pytest.fixture
def connection(host: Broker, url: str) -> Iterator[Any]:
    with kombu.Connection(url) as instance:
        yield instance


@pytest.mark.integration
def test_the_broker_process_may_start_more_slowly_than_the_connect_timeout(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    seconds = itertools.count(step=3)  # each look at the clock takes almost Celery's whole timeout
    monkeypatch.setattr(connecting, "monotonic", lambda: min(next(seconds), 30))
    with kombu.Connection(url, connect_timeout=4) as connection:
        connection.transport.establish_connection().close()  # without Kombu's second attempt


def fill(connection: Any, count: int) -> Any:
    queue = connection.SimpleQueue("jobs")
    for number in range(count):
        queue.put(number)
    return queue


def consume(connection: Any, callback: Any) -> None:
    connection.Consumer(kombu.Queue("jobs"), on_message=callback).consume()


def receive_one_of_two(connection: Any, received: list[Any]) -> Any:
    """Return the first of two deliveries, while the second has not been read from the socket."""
    fill(connection, 2)
    consume(connection, received.append)
    connection.drain_events(timeout=TIMEOUT)
    return received.pop()


@CONFIRMS
def test_callbacks_that_publish_and_ack_run_in_order_and_never_nest(
    host: Broker, url: str, confirm: bool
) -> None:
    calls: list[tuple[str, int]] = []

    def forward(message: Any) -> None:
        calls.append(("enter", message.payload))
        results.put(message.payload)
        message.ack()
        calls.append(("exit", message.payload))

    with kombu.Connection(url, transport_options={"confirm_publish": confirm}) as connection:
        results = connection.SimpleQueue("results")
        fill(connection, 20)
        consume(connection, forward)
        while len(calls) < 40:
            connection.drain_events(timeout=TIMEOUT)
    assert calls == [(step, number) for number in range(20) for step in ("enter", "exit")]


@pytest.mark.integration
def test_other_threads_can_ack_while_one_drains_events(connection: Any, host: Broker) -> None:
    queue = fill(connection, 50)
    received: list[Any] = []
    consume(connection, received.append)
    while len(received) < 50:
        connection.drain_events(timeout=TIMEOUT)
    with ThreadPoolExecutor(5) as pool:
        draining = pool.submit(connection.drain_events, timeout=TIMEOUT)
        list(pool.map(lambda message: message.ack(), received))
        assert host.vhosts["/"].queues["jobs"].acked == 50
        with connection.clone() as other:
            fill(other, 1)
        draining.result()
    assert len(received) == 51
    assert queue.qsize() == 0


@pytest.mark.skipif(os.name == "nt", reason="Celery has no event loop on Windows")
def test_event_loop_wakes_for_deliveries_that_an_ack_has_read(connection: Any) -> None:
    received: list[Any] = []
    first = receive_one_of_two(connection, received)
    wakeup = connection.connection.wakeup_fileno()
    first.ack()
    assert (received, select.select([wakeup], [], [], 0)[0]) == ([], [wakeup])
    connection.drain_events(timeout=0)
    assert (len(received), select.select([wakeup], [], [], 0)[0]) == (1, [])


def test_cancel_passes_prefetched_messages_to_the_callback(connection: Any) -> None:
    received: list[Any] = []
    first = receive_one_of_two(connection, received)
    connection.Producer().publish("deferred the second delivery", routing_key="nowhere")
    first.channel.basic_cancel(first.delivery_info["consumer_tag"])
    assert [each.payload for each in received] == [1]


def test_ack_raises_if_the_broker_closes_the_channel(connection: Any) -> None:
    channel = connection.channel()
    for _ in range(2):
        with pytest.raises(exceptions.PreconditionFailed, match="unknown delivery tag"):
            channel.basic_ack(7)
    with pytest.raises(exceptions.PreconditionFailed):  # Celery only logs the errors above
        connection.drain_events(timeout=TIMEOUT)
    fill(connection, 1)
    channel.basic_ack(channel.basic_get("jobs").delivery_tag)


def test_deliveries_of_a_closed_channel_are_not_passed_to_callbacks(connection: Any) -> None:
    received: list[Any] = []
    receive_one_of_two(connection, received)
    with pytest.raises(exceptions.NotFound):
        connection.Producer().publish("a", exchange="missing")
    with pytest.raises(TimeoutError):
        connection.drain_events(timeout=0)
    assert not received


def test_connection_loss_during_an_ack_is_also_raised_by_drain_events(connection: Any) -> None:
    fill(connection, 1)
    received: list[Any] = []
    consume(connection, received.append)
    connection.drain_events(timeout=TIMEOUT)
    connection.connection.sock.shutdown(socket.SHUT_RDWR)
    with pytest.raises(connection.connection_errors):
        received[0].ack()
    with pytest.raises(connection.connection_errors) as raised:
        connection.drain_events(timeout=TIMEOUT)
    assert not isinstance(raised.value, TimeoutError)


def test_rejected_publish_raises(connection: Any) -> None:
    arguments = {"x-max-length": 0, "x-overflow": "reject-publish"}
    with pytest.raises(exceptions.MessageNacked):
        connection.SimpleQueue("full", queue_args=arguments).put(1)


@pytest.mark.integration
@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")
@FORK_MARKS[1]
def test_forked_child_closes_the_inherited_socket_and_opens_its_own(connection: Any) -> None:
    queue = fill(connection, 1)
    inherited = connection.connection.sock

    def publish() -> int:
        descriptor: int = inherited.fileno()
        connection.collect()  # as Celery does
        fill(connection, 1)
        return descriptor

    assert run_in_fork(publish) == "-1"
    assert queue.qsize() == 2


def test_cause_of_a_failed_start_reaches_the_caller(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect(*_: object, **__: object) -> None:
        raise LogLocked("open in process 7")

    monkeypatch.setattr("minibroker.kombu.shared_transport.connect_with", connect)
    with pytest.raises(kombu.exceptions.OperationalError, match="open in process 7"):
        kombu.Connection(url).ensure_connection(max_retries=0)


@pytest.mark.integration
@pytest.mark.skipif(os.name == "nt", reason="no SIGSTOP on Windows")
def test_operations_wait_for_the_broker_and_survive_its_death(url: str, tmp_path: Path) -> None:
    def broker_pid() -> int:
        return int((tmp_path / "lock").read_text().splitlines()[0])

    unconfirmed = kombu.Connection(url, transport_options={"confirm_publish": False})
    confirmed = kombu.Connection(url, connect_timeout=TIMEOUT)  # it starts the broker process
    with confirmed, unconfirmed, confirmed.clone() as third:
        first, second = fill(confirmed, 2), fill(unconfirmed, 0)
        operations = [
            lambda: first.put("confirmed"),
            lambda: second.put("round trip"),
            fill(third, 0).get_nowait().ack,
        ]
        threads = [threading.Thread(target=each) for each in operations]
        freeze(broker_pid())
        try:
            for thread in threads:
                thread.start()
                thread.join(0.05)
            assert all(thread.is_alive() for thread in threads)
        finally:
            os.kill(broker_pid(), signal.SIGCONT)
        for thread in threads:
            thread.join()
        os.kill(broker_pid(), signal.SIGKILL)
        first.put("reconnected", retry=True)
        queue = confirmed.SimpleQueue("jobs")
        stored = [queue.get_nowait().payload for _ in range(queue.qsize())]
    assert sorted(map(str, stored)) == ["1", "confirmed", "reconnected", "round trip"]
