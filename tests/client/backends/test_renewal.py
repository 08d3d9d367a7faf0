"""Lease renewal by the background thread. The tests wait for the thread with a generous timeout."""

from __future__ import annotations

import logging
import threading
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from minibroker.errors import ConnectionForced
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import exceptions
from minibroker_client.backends.core.renewer import BATCH_DELAY, LeaseRenewer

from ...support.waiting import TIMEOUT, wait_until
from .fake import FakeDriver

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeClient

    OpenClient = Callable[..., FakeClient]

LEASE = FakeDriver.lease_seconds
LONG = 600.0
"""A lease duration, in seconds, that requires no renewal during a test."""
SHORT = 0.006


class FakeConnection:
    """A stub with the connection members that the renewer uses."""

    def __init__(self) -> None:
        self.closed = False
        self.driver = SimpleNamespace(lease_seconds=LONG)
        self.held: dict[int, object] = {1: "something"}
        self.settled: list[object] = []
        self.done: list[str] = []
        self.flushed = threading.Event()
        self.renewed = threading.Event()
        self.error: Exception | None = None

    def has_work(self) -> bool:
        return bool(self.held or self.settled)

    def flush_and_renew(self) -> None:
        if self.settled:
            self.settled.clear()
            self.done.append("flush")
            self.flushed.set()
        self.done.append("renew")
        self.renewed.set()
        if self.error is not None:
            raise self.error


def renewer_of(connection: FakeConnection, lease: float) -> LeaseRenewer:
    connection.driver.lease_seconds = lease
    kept: Any = connection
    return LeaseRenewer(kept)


def threads() -> list[threading.Thread]:
    return [each for each in threading.enumerate() if each.name == "minibroker-leases"]


def join_renewer_threads() -> None:
    for thread in threads():
        thread.join(TIMEOUT)
    assert threads() == []


def stop_and_join(renewer: LeaseRenewer) -> None:
    renewer.stop()
    join_renewer_threads()


def test_a_lease_is_renewed_when_a_third_of_it_is_over(client: FakeClient, clock: Clock) -> None:
    client.hold(2)
    client.backend.leases.renew()
    clock.seconds += LEASE / 3
    client.backend.leases.renew()
    assert client.driver.pop_calls("renew") == []
    clock.seconds += 1
    client.backend.leases.renew()
    assert client.driver.pop_calls("renew") == [("renew", b"0", b"1")]
    client.backend.leases.renew()
    clock.seconds += LEASE - 1
    client.channel.ack(1)
    assert client.driver.pop_calls("renew") == []


def test_prefetched_messages_are_renewed_too(client: FakeClient, clock: Clock) -> None:
    for number in range(3):
        client.publish("q", b"%d" % number)
    client.consume()
    client.grow_lease_batch()
    client.connection.drain(0)
    client.driver.calls.clear()
    clock.seconds += LEASE / 2
    client.backend.leases.renew()
    assert client.driver.pop_calls("renew") == [("renew", b"0", b"1", b"2")]
    clock.seconds += LEASE * 0.9
    assert client.drain_all() == [b"1", b"2"]
    client.channel.ack(3, multiple=True)
    assert client.driver.backend.queues["q"] == []


def test_a_lease_that_was_not_renewed_in_time_cannot_be_settled(
    client: FakeClient, clock: Clock
) -> None:
    client.hold(1)
    clock.seconds += LEASE + 1
    with pytest.raises(exceptions.LeaseLost, match="delivery 1"):
        client.channel.ack(1)
    assert client.driver.pop_calls("ack") == []


def test_a_renewal_marks_only_the_lost_leases(
    client: FakeClient, backend: FakeBackend, clock: Clock
) -> None:
    client.hold(2)
    backend.queues["q"][0].token = None
    clock.seconds += LEASE / 2
    client.backend.leases.renew()
    client.channel.ack(2)
    with pytest.raises(exceptions.LeaseLost):
        client.channel.ack(1)
    client.backend.writes.flush()
    assert backend.bodies("q") == [b"0"]


def test_a_lease_settled_during_its_renewal_is_not_lost(client: FakeClient, clock: Clock) -> None:
    client.hold(2)
    clock.seconds += LEASE / 2

    def ack_and_flush() -> None:
        client.channel.ack(1)
        client.backend.writes.flush()

    client.driver.before["renew"] = ack_and_flush
    client.backend.leases.renew()
    client.channel.ack(2)
    assert client.driver.backend.queues["q"] == []


def test_a_lease_found_lost_by_a_renewal_cannot_be_settled_and_affects_no_other(
    client: FakeClient, backend: FakeBackend
) -> None:
    client.publish("q", b"work")
    client.consume()
    client.drain_all()
    backend.lose_leases()
    [entry] = client.backend.leases.held.values()
    client.backend.leases.mark_lost([entry.lease])
    client.driver.calls.clear()
    with pytest.raises(exceptions.LeaseLost, match="delivery 1"):
        client.channel.nack(1)
    assert client.driver.pop_calls("ack", "nack") == []
    assert client.backend.leases.held == {}
    assert client.backend.leases.take_lost_acks() == 0


def test_the_thread_does_not_start_before_the_first_lease() -> None:
    renewer = renewer_of(FakeConnection(), LONG)
    assert threads() == []
    renewer.ensure_running()
    renewer.ensure_running()
    assert len(threads()) == 1
    stop_and_join(renewer)


def test_leases_are_renewed_while_nothing_else_happens() -> None:
    connection = FakeConnection()
    renewer = renewer_of(connection, SHORT)
    renewer.ensure_running()
    for _ in range(3):
        assert connection.renewed.wait(TIMEOUT)
        connection.renewed.clear()
    stop_and_join(renewer)
    assert "flush" not in connection.done


def test_leases_that_turn_out_to_be_shorter_are_renewed_more_often() -> None:
    connection = FakeConnection()
    renewer = renewer_of(connection, LONG)
    connection.driver.lease_seconds = SHORT
    renewer.ensure_running()
    renewer.flush_soon()
    for _ in range(3):
        assert connection.renewed.wait(TIMEOUT)
        connection.renewed.clear()
    stop_and_join(renewer)


def test_pending_acks_are_flushed_after_the_batch_delay() -> None:
    connection = FakeConnection()
    renewer = renewer_of(connection, LONG)
    renewer.ensure_running()
    connection.settled.append("ack")
    renewer.flush_soon()
    assert connection.flushed.wait(TIMEOUT)
    stop_and_join(renewer)


def test_acks_added_during_the_batch_delay_join_the_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    slept: list[float] = []
    connection = FakeConnection()
    connection.settled.append("ack")

    class Clock:
        @staticmethod
        def sleep(seconds: float) -> None:
            slept.append(seconds)
            connection.settled.append("another")
            sent.append(list(connection.settled))

    sent: list[list[object]] = []
    monkeypatch.setattr("minibroker_client.backends.core.renewer.time", Clock)
    renewer = renewer_of(connection, LONG)
    renewer.ensure_running()
    renewer.flush_soon()
    assert connection.flushed.wait(TIMEOUT)
    stop_and_join(renewer)
    assert slept[0] == BATCH_DELAY
    assert sent[0] == ["ack", "another"]
    assert connection.done[0] == "flush"


def test_a_failure_is_logged_and_the_thread_continues(caplog: pytest.LogCaptureFixture) -> None:
    connection = FakeConnection()
    connection.error = ConnectionForced("the cable was cut")
    renewer = renewer_of(connection, SHORT)
    with caplog.at_level(logging.WARNING):
        renewer.ensure_running()
        for _ in range(2):
            assert connection.renewed.wait(TIMEOUT)
            connection.renewed.clear()
        stop_and_join(renewer)
    assert "leases could not be renewed" in caplog.messages[0]
    assert "the cable was cut" in caplog.messages[0]


def test_the_thread_exits_when_idle_and_restarts_on_demand() -> None:
    connection = FakeConnection()
    renewer = renewer_of(connection, SHORT)
    connection.held.clear()
    renewer.ensure_running()
    join_renewer_threads()
    connection.renewed.clear()
    renewer.ensure_running()
    assert connection.renewed.wait(TIMEOUT)
    stop_and_join(renewer)


@pytest.mark.parametrize("end", ["closed", "forgotten"])
def test_the_thread_ends_with_its_connection(end: str) -> None:
    connection: FakeConnection | None = FakeConnection()
    assert connection is not None
    renewer = renewer_of(connection, SHORT)
    renewer.ensure_running()
    if end == "closed":
        connection.closed = True
    else:
        connection = None
    join_renewer_threads()
    del connection


def test_a_stopped_renewer_does_not_restart() -> None:
    renewer = renewer_of(FakeConnection(), LONG)
    renewer.stop()
    renewer.ensure_running()
    assert threads() == []


def test_an_ack_reaches_the_backend_without_a_further_call(
    open_client: Callable[..., FakeClient],
) -> None:
    client = open_client(ack_window=10)
    client.channel.call(QueueDeclare("q"))
    acked = threading.Event()
    client.driver.before["ack"] = acked.set
    renewer = client.use_real_renewer()
    for _ in range(2):
        client.publish("q")
    client.consume()
    client.drain_all()
    client.channel.ack(1)
    assert acked.wait(TIMEOUT)
    stop_and_join(renewer)


def test_a_lease_taken_while_the_thread_is_exiting_is_renewed() -> None:
    connection = FakeConnection()
    connection.held = {}
    renewer = renewer_of(connection, SHORT)

    class Lock:
        """A renewer lock that adds a lease just as the thread is about to exit."""

        def __init__(self) -> None:
            self.inner = threading.Lock()

        def __enter__(self) -> None:
            if threading.current_thread().name == "minibroker-leases" and not connection.held:
                connection.held[1] = "leased"
                renewer.ensure_running()
            self.inner.acquire()

        def __exit__(self, *_: object) -> None:
            self.inner.release()

    lock: Any = Lock()
    renewer._lock = lock
    renewer.ensure_running()
    wait_until(lambda: connection.held)
    for _ in range(3):
        connection.renewed.clear()
        assert connection.renewed.wait(TIMEOUT)
    renewer.stop()
