"""Closing channels and connections: flushing, requeueing, and the errors raised afterwards."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection, exceptions
from minibroker_client.backends import transport
from minibroker_client.backends.core import fetch_scheduler
from minibroker_client.remote import RemoteTransport
from minibroker_client.transport.base import Address

from ..transport.clients import TransportClient
from .fake import FEATURES, FakeBackend, FakeDriver
from .namespaces import howto_driver

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import FakeClient

    OpenClient = Callable[..., FakeClient]


def test_closing_requeues_prefetched_and_unacked_messages(
    client: FakeClient, backend: FakeBackend
) -> None:
    for number in range(3):
        client.publish("q", b"%d" % number)
    client.consume()
    client.grow_lease_batch()
    client.connection.drain(0)
    client.channel.ack(1)
    client.connection.close()
    assert backend.bodies("q") == [b"1", b"2"]
    assert client.backend.leases.held == {}
    assert client.driver.calls[-1] == ("close",)
    assert client.renewer.calls[-1] == "stop"


def test_closing_sends_publishes_that_await_a_confirm(
    client: FakeClient, backend: FakeBackend
) -> None:
    client.confirm()
    client.publish("q", b"unconfirmed")
    client.connection.close()
    assert backend.bodies("q") == [b"unconfirmed"]


@pytest.mark.parametrize("has_priorities", [True, False])
def test_closing_lets_the_driver_abandon_an_interrupted_lease(
    open_client: OpenClient, has_priorities: bool
) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    client = open_client(replace(FEATURES, priority=has_priorities))
    client.channel.call(QueueDeclare("q"))
    driver: Any = client.driver
    driver.abandon = lambda: driver.calls.append(("abandon",))
    driver.before["lease"] = interrupt
    with pytest.raises(KeyboardInterrupt):
        client.channel.get("q")
    client.connection.close()
    assert driver.calls[-2:] == [("abandon",), ("close",)]


def test_closing_twice_does_nothing_more(client: FakeClient) -> None:
    client.connection.close()
    client.driver.calls.clear()
    client.connection.close()
    assert client.driver.calls == []


@pytest.mark.parametrize("method", ["put", "ack", "nack", "remove"])
def test_closing_does_not_raise_when_the_backend_is_lost(client: FakeClient, method: str) -> None:
    client.channel.call(QueueDeclare("mine", exclusive=True))
    client.hold(3)
    client.confirm()
    client.publish("q")
    client.channel.ack(1)
    client.driver.failing_methods.add(method)
    client.connection.close()
    assert client.connection.closed
    assert ("close",) in client.driver.calls
    assert client.renewer.calls[-1] == "stop"


def test_a_closed_connection_reports_that_it_is_closed(client: FakeClient) -> None:
    client.connection.close()
    for attempt in (
        lambda: client.connection.drain(0),
        lambda: client.publish("q"),
        lambda: client.channel.get("q"),
        lambda: client.channel.call(QueueDeclare("new")),
    ):
        with pytest.raises(exceptions.RecoverableConnectionError):
            attempt()


def test_closing_a_channel_requeues_its_unacked_messages(
    client: FakeClient, backend: FakeBackend
) -> None:
    client.hold(2)
    client.channel.ack(1)
    client.channel.close()
    assert backend.bodies("q") == [b"1"]
    assert [call[0] for call in client.driver.pop_calls("ack", "nack")] == ["ack", "nack"]
    client.channel.close()


def test_channels_are_numbered_from_one(client: FakeClient) -> None:
    other = client.open_channel()
    assert (client.channel.channel_id, other.channel_id) == (1, 2)


def test_a_closed_connection_opens_no_channel(client: FakeClient) -> None:
    client.connection.close()
    with pytest.raises(exceptions.RecoverableConnectionError):
        client.open_channel()


def test_a_channel_error_leaves_the_connection_and_other_channels_open(client: FakeClient) -> None:
    other = client.open_channel()
    with pytest.raises(exceptions.NotFound):
        client.channel.call(QueueDeclare("not there", passive=True))
    assert client.channel.closed
    assert not client.channel.lost
    assert other.call(QueueDeclare("q", passive=True)).queue == "q"


def test_a_library_error_during_a_concurrent_close_is_reported_as_closed(
    client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    def closed_meanwhile(*_: object) -> None:
        other = threading.Thread(target=client.connection.close)
        other.start()
        other.join(10)
        raise AttributeError("'NoneType' object has no attribute 'recv'")

    client.consume()
    monkeypatch.setattr(fetch_scheduler, "CLOSE_TIMEOUT", 0.01)
    monkeypatch.setattr(client.driver, "lease", closed_meanwhile)
    with pytest.raises(exceptions.RecoverableConnectionError, match="connection is closed"):
        client.connection.drain(0)


def test_a_signal_handlers_close_runs_after_the_interrupted_call(
    client: FakeClient, backend: FakeBackend
) -> None:
    client.publish("q", b"1")
    client.publish("q", b"2")
    client.consume()
    client.drain_all()
    client.driver.calls.clear()
    client.driver.before["ack"] = client.connection.close
    client.channel.ack(1)
    assert [call[0] for call in client.driver.calls] == ["ack", "nack", "close"]
    assert client.connection.closed
    assert backend.bodies("q") == [b"2"]


@pytest.mark.integration
def test_a_process_that_exits_without_closing_requeues_its_messages(tmp_path: Path) -> None:
    program = """
import sys
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection
from tests.client.backends.namespaces import howto_driver
channel = Connection(f"{howto_driver()}:///{sys.argv[1]}/queues.db").channel()
channel._transport.call(QueueDeclare("q"))
channel._transport.publish("", "q", b"x", channel._transport.properties({}))
assert channel._transport.get("q") is not None
"""
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program, str(tmp_path)],
        cwd=Path(__file__).parents[3], env={**os.environ, "PYTHONPATH": "client"}, timeout=60,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (done.stderr, done.returncode) == ("", 0)
    with Connection(f"{howto_driver()}:///{tmp_path}/queues.db") as connection:
        fetched = connection.channel()._usable_transport.get("q")
    assert fetched is not None
    assert fetched.delivery.redelivered


@pytest.mark.integration
def test_a_job_client_can_connect_during_the_exit(tmp_path: Path) -> None:
    url = f"{howto_driver()}:///{tmp_path}/queues.db"
    program = """
import atexit, sys
from minibroker_client import JobClient
from tests.client.backends.namespaces import howto_driver
howto_driver()
atexit.register(JobClient(sys.argv[1]).send, "q", 7)
"""
    subprocess.run(
        [sys.executable, "-c", program, url], cwd=Path(__file__).parents[3],
        env={**os.environ, "PYTHONPATH": "client"}, timeout=60, check=True,
    )  # fmt: skip
    with Connection(url) as connection:
        assert connection.channel().get("q").payload == 7


def test_the_exit_handler_closes_all_connections_even_if_one_fails() -> None:
    backend = FakeBackend()
    drivers = [FakeDriver(backend) for _ in range(3)]
    left = iter(drivers)
    fake = RemoteTransport(lambda _: next(left), FEATURES)
    clients = [TransportClient(fake, Address("fake")) for _ in drivers]
    clients[0].channel.call(QueueDeclare("q"))
    for number, client in enumerate(clients):
        client.publish("q", b"%d" % number)
        assert client.channel.get("q") is not None
    assert backend.bodies("q") == []
    drivers[1].failing_methods.add("nack")
    transport._close_all()
    assert backend.bodies("q") == [b"0", b"2"]
    assert all(client.connection.closed for client in clients)


@pytest.mark.parametrize("step", ["leases.track", "fetcher._deliver"])
def test_messages_being_leased_are_requeued_when_another_thread_closes(
    client: FakeClient, backend: FakeBackend, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """The backend has returned the message, but no consumer has received it yet."""
    part_name, name = step.split(".")
    part = getattr(client.backend, part_name)
    original = getattr(part, name)

    def closed_before(*arguments: object) -> object:
        other = threading.Thread(target=client.connection.close)
        other.start()
        other.join(10)
        return original(*arguments)

    client.publish("q", b"1")
    client.consume()
    monkeypatch.setattr(fetch_scheduler, "CLOSE_TIMEOUT", 0.01)
    monkeypatch.setattr(part, name, closed_before)
    with pytest.raises(exceptions.RecoverableConnectionError):
        client.connection.drain(0)
    assert backend.bodies("q") == [b"1"]
    assert [call[0] for call in client.driver.calls[-2:]] == ["nack", "close"]


def test_a_signal_handler_that_closes_does_not_wait_for_its_own_thread(
    client: FakeClient, backend: FakeBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.publish("q", b"1")
    client.consume()
    client.driver.before["lease"] = client.connection.close
    waits: list[object] = []
    monkeypatch.setattr(client.backend.fetcher._changed, "wait", waits.append)
    monkeypatch.setattr(fetch_scheduler, "CLOSE_TIMEOUT", 0.01)
    with pytest.raises(exceptions.RecoverableConnectionError):
        client.connection.drain(0)
    assert (waits, backend.bodies("q")) == ([], [b"1"])


@pytest.mark.parametrize(
    "step", ["fetcher._demand", "leases.track", "fetcher._deliver", "writes.flush"]
)
def test_a_signal_handlers_close_runs_after_the_current_drain_step(
    client: FakeClient, backend: FakeBackend, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """This thread holds the reentrant lock, so the lock does not protect the half-updated model."""
    part_name, name = step.split(".")
    part = getattr(client.backend, part_name)
    original, closed_within = getattr(part, name), []

    def signalled(*arguments: object) -> object:
        monkeypatch.setattr(part, name, original)
        client.connection.close()
        closed_within.append(client.backend.closed)
        return original(*arguments)

    client.publish("q", b"1")
    client.consume()
    monkeypatch.setattr(part, name, signalled)
    with pytest.raises(exceptions.RecoverableConnectionError):
        client.connection.drain(60)
    assert (closed_within, client.backend.closed, backend.bodies("q")) == ([False], True, [b"1"])
