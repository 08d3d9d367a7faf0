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
from minibroker_client.remote import RemoteTransport, remote_connection, transport
from minibroker_client.transport.base import Address

from ..transport.side import Side
from .fake import FEATURES, FakeBackend, FakeDriver
from .places import howto_driver

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import FakeSide

    Opened = Callable[..., FakeSide]


def test_closing_requeues_prefetched_and_unacked_messages(
    side: FakeSide, system: FakeBackend
) -> None:
    for number in range(3):
        side.publish("q", b"%d" % number)
    side.consume()
    side.hurry()
    side.connection.drain(0)
    side.channel.ack(1)
    side.connection.close()
    assert system.bodies("q") == [b"1", b"2"]
    assert side.remote.held == {}
    assert side.driver.calls[-1] == ("close",)
    assert side.renewer.told[-1] == "stop"


def test_closing_sends_publishes_that_await_a_confirm(side: FakeSide, system: FakeBackend) -> None:
    side.confirm()
    side.publish("q", b"unconfirmed")
    side.connection.close()
    assert system.bodies("q") == [b"unconfirmed"]


@pytest.mark.parametrize("has_priorities", [True, False])
def test_closing_lets_the_driver_abandon_an_interrupted_lease(
    opened: Opened, has_priorities: bool
) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    side = opened(replace(FEATURES, priority=has_priorities))
    side.channel.call(QueueDeclare("q"))
    driver: Any = side.driver
    driver.abandon = lambda: driver.calls.append(("abandon",))
    driver.before["lease"] = interrupt
    with pytest.raises(KeyboardInterrupt):
        side.channel.get("q")
    side.connection.close()
    assert driver.calls[-2:] == [("abandon",), ("close",)]


def test_closing_twice_does_nothing_more(side: FakeSide) -> None:
    side.connection.close()
    side.driver.calls.clear()
    side.connection.close()
    assert side.driver.calls == []


@pytest.mark.parametrize("method", ["put", "ack", "nack", "remove"])
def test_closing_does_not_raise_when_the_backend_is_lost(side: FakeSide, method: str) -> None:
    side.channel.call(QueueDeclare("mine", exclusive=True))
    side.hold(3)
    side.confirm()
    side.publish("q")
    side.channel.ack(1)
    side.driver.fails.add(method)
    side.connection.close()
    assert side.connection.closed
    assert ("close",) in side.driver.calls
    assert side.renewer.told[-1] == "stop"


def test_a_closed_connection_reports_that_it_is_closed(side: FakeSide) -> None:
    side.connection.close()
    for attempt in (
        lambda: side.connection.drain(0),
        lambda: side.publish("q"),
        lambda: side.channel.get("q"),
        lambda: side.channel.call(QueueDeclare("new")),
    ):
        with pytest.raises(exceptions.RecoverableConnectionError):
            attempt()


def test_closing_a_channel_requeues_its_unacked_messages(
    side: FakeSide, system: FakeBackend
) -> None:
    side.hold(2)
    side.channel.ack(1)
    side.channel.close()
    assert system.bodies("q") == [b"1"]
    assert [call[0] for call in side.driver.taken("ack", "nack")] == ["ack", "nack"]
    side.channel.close()


def test_channels_are_numbered_from_one(side: FakeSide) -> None:
    other = side.another()
    assert (side.channel.channel_id, other.channel_id) == (1, 2)


def test_a_closed_connection_opens_no_channel(side: FakeSide) -> None:
    side.connection.close()
    with pytest.raises(exceptions.RecoverableConnectionError):
        side.another()


def test_a_channel_error_leaves_the_connection_and_other_channels_open(side: FakeSide) -> None:
    other = side.another()
    with pytest.raises(exceptions.NotFound):
        side.channel.call(QueueDeclare("not there", passive=True))
    assert side.channel.closed
    assert not side.channel.lost
    assert other.call(QueueDeclare("q", passive=True)).queue == "q"


def test_a_library_error_during_a_concurrent_close_is_reported_as_closed(
    side: FakeSide, monkeypatch: pytest.MonkeyPatch
) -> None:
    def closed_meanwhile(*_: object) -> None:
        other = threading.Thread(target=side.connection.close)
        other.start()
        other.join(10)
        raise AttributeError("'NoneType' object has no attribute 'recv'")

    side.consume()
    monkeypatch.setattr(remote_connection, "CLOSE_TIMEOUT", 0.01)
    monkeypatch.setattr(side.driver, "lease", closed_meanwhile)
    with pytest.raises(exceptions.RecoverableConnectionError, match="connection is closed"):
        side.connection.drain(0)


def test_a_signal_handlers_close_runs_after_the_interrupted_call(
    side: FakeSide, system: FakeBackend
) -> None:
    side.publish("q", b"1")
    side.publish("q", b"2")
    side.consume()
    side.drain_all()
    side.driver.calls.clear()
    side.driver.before["ack"] = side.connection.close
    side.channel.ack(1)
    assert [call[0] for call in side.driver.calls] == ["ack", "nack", "close"]
    assert side.connection.closed
    assert system.bodies("q") == [b"2"]


def test_a_process_that_exits_without_closing_requeues_its_messages(tmp_path: Path) -> None:
    program = """
import sys
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection
from tests.client.remote.places import howto_driver
channel = Connection(f"{howto_driver()}:///{sys.argv[1]}/queues.db").channel()
channel.raw.call(QueueDeclare("q"))
channel.raw.publish("", "q", b"x", channel.raw.properties({}))
assert channel.raw.get("q") is not None
"""
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program, str(tmp_path)],
        cwd=Path(__file__).parents[3], env={**os.environ, "PYTHONPATH": "client"}, timeout=60,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (done.stderr, done.returncode) == ("", 0)
    with Connection(f"{howto_driver()}:///{tmp_path}/queues.db") as connection:
        fetched = connection.channel().raw.get("q")
    assert fetched is not None
    assert fetched.delivery.redelivered


def test_the_exit_handler_closes_all_connections_even_if_one_fails() -> None:
    system = FakeBackend()
    drivers = [FakeDriver(system) for _ in range(3)]
    left = iter(drivers)
    remote = RemoteTransport(lambda _: next(left), FEATURES)
    sides = [Side(remote, Address("fake")) for _ in drivers]
    sides[0].channel.call(QueueDeclare("q"))
    for number, side in enumerate(sides):
        side.publish("q", b"%d" % number)
        assert side.channel.get("q") is not None
    assert system.bodies("q") == []
    drivers[1].fails.add("nack")
    transport._close_all()
    assert system.bodies("q") == [b"0", b"2"]
    assert all(side.connection.closed for side in sides)


@pytest.mark.parametrize("step", ["track_leases", "_deliver"])
def test_messages_being_leased_are_requeued_when_another_thread_closes(
    side: FakeSide, system: FakeBackend, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """The backend has returned the message, but no consumer has received it yet."""
    go_on = getattr(side.remote, step)

    def closed_before(*arguments: object) -> object:
        other = threading.Thread(target=side.connection.close)
        other.start()
        other.join(10)
        return go_on(*arguments)

    side.publish("q", b"1")
    side.consume()
    monkeypatch.setattr(remote_connection, "CLOSE_TIMEOUT", 0.01)
    monkeypatch.setattr(side.remote, step, closed_before)
    with pytest.raises(exceptions.RecoverableConnectionError):
        side.connection.drain(0)
    assert system.bodies("q") == [b"1"]
    assert [call[0] for call in side.driver.calls[-2:]] == ["nack", "close"]


def test_a_signal_handler_that_closes_does_not_wait_for_its_own_thread(
    side: FakeSide, system: FakeBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    side.publish("q", b"1")
    side.consume()
    side.driver.before["lease"] = side.connection.close
    waits: list[object] = []
    monkeypatch.setattr(side.remote._changed, "wait", waits.append)
    monkeypatch.setattr(remote_connection, "CLOSE_TIMEOUT", 0.01)
    with pytest.raises(exceptions.RecoverableConnectionError):
        side.connection.drain(0)
    assert (waits, system.bodies("q")) == ([], [b"1"])


@pytest.mark.parametrize("step", ["_demand", "track_leases", "_deliver", "flush"])
def test_a_signal_handlers_close_runs_after_the_current_drain_step(
    side: FakeSide, system: FakeBackend, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """This thread holds the reentrant lock, so the lock does not protect the half-updated model."""
    go_on, closed_within = getattr(side.remote, step), []

    def signalled(*arguments: object) -> object:
        monkeypatch.setattr(side.remote, step, go_on)
        side.connection.close()
        closed_within.append(side.remote.closed)
        return go_on(*arguments)

    side.publish("q", b"1")
    side.consume()
    monkeypatch.setattr(side.remote, step, signalled)
    with pytest.raises(exceptions.RecoverableConnectionError):
        side.connection.drain(60)
    assert (closed_within, side.remote.closed, system.bodies("q")) == ([False], True, [b"1"])
