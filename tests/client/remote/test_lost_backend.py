"""When the backend is lost, the connection closes, reports the reason, and makes no more calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.errors import ConnectionForced
from minibroker.wire.amqp.spec import ExchangeDeclare, QueueBind, QueueDeclare, QueuePurge
from minibroker_client import exceptions

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import FakeSide

    Opened = Callable[..., FakeSide]

METHODS = ["version", "load", "add", "declare", "put", "lease", "ack", "nack", "size", "purge"]


def do_all(side: FakeSide) -> None:
    """Perform operations that call every driver method."""
    side.channel.call(QueueDeclare("other"))
    side.publish("q")
    side.channel.call(QueuePurge("q"))
    side.publish("q")
    side.publish("q")
    side.consume()
    side.drain_all()
    side.channel.ack(1)
    side.channel.nack(2)
    side.channel.call(QueueDeclare("q", passive=True))


def test_the_scenario_calls_all_driver_methods_when_nothing_fails(
    side: FakeSide, opened: Opened
) -> None:
    opened().channel.call(QueueDeclare("of another"))
    do_all(side)
    assert {call[0] for call in side.driver.calls} >= set(METHODS)


@pytest.mark.parametrize("method", METHODS)
def test_a_failure_in_any_driver_method_ends_the_connection(
    side: FakeSide, opened: Opened, method: str
) -> None:
    opened().channel.call(QueueDeclare("of another"))
    side.driver.fails.add(method)
    with pytest.raises(exceptions.ConnectionForced, match=f"{method} failed"):
        do_all(side)
    assert side.connection.closed
    assert side.channel.lost
    assert side.driver.calls[-1] == ("close",)
    assert side.renewer.told[-1] == "stop"


def test_a_lost_backend_receives_no_more_calls(side: FakeSide) -> None:
    side.channel.call(QueueDeclare("mine", exclusive=True))
    side.channel.call(ExchangeDeclare("e", "fanout", auto_delete=True))
    side.channel.call(QueueBind("mine", "e"))
    side.publish("q")
    side.consume()
    side.drain_all()
    side.driver.calls.clear()
    side.remote.on_backend_lost(RuntimeError("the cable was cut"))
    assert side.driver.calls == [("close",)]
    with pytest.raises(exceptions.RecoverableConnectionError):
        side.publish("q")
    side.connection.close()
    assert side.driver.calls == [("close",)]


def test_the_first_close_reason_is_kept(side: FakeSide) -> None:
    first = side.remote.on_backend_lost(RuntimeError("first"))
    assert isinstance(first, ConnectionForced)
    assert side.remote.on_backend_lost(RuntimeError("second")) is first is side.remote.error


def test_a_driver_bug_is_not_treated_as_a_lost_backend(
    side: FakeSide, monkeypatch: pytest.MonkeyPatch
) -> None:
    def mistaken(*_: object) -> None:
        raise AttributeError("a mistake")

    side.consume()
    monkeypatch.setattr(side.driver, "lease", mistaken)
    with pytest.raises(AttributeError, match="a mistake"):
        side.connection.drain(0)
    assert not side.connection.closed


def test_every_call_reports_why_the_connection_was_lost(side: FakeSide) -> None:
    side.driver.fails.add("put")
    for _ in range(2):
        with pytest.raises(exceptions.ConnectionForced, match="put failed"):
            side.publish("q")


def test_drain_reports_a_loss_detected_in_the_background(side: FakeSide) -> None:
    side.consume()
    side.remote.on_backend_lost(RuntimeError("the cable was cut"))
    with pytest.raises(exceptions.ConnectionForced, match="the cable was cut"):
        side.connection.drain(0)
    assert side.channel.lost


def test_fetch_reports_why_the_backend_was_lost(side: FakeSide) -> None:
    link: Any = side.connection
    side.consume()
    side.driver.fails.add("lease")
    with pytest.raises(exceptions.ConnectionForced, match="lease failed"):
        link.fetch(0.0)
    assert link.closed


def test_a_lost_connections_leases_are_requeued_by_the_next_connection(opened: Opened) -> None:
    first, second = opened(), opened()
    first.channel.call(QueueDeclare("q"))
    for number in range(3):
        first.publish("q", b"%d" % number)
    first.consume()
    first.hurry()
    first.connection.drain(0)
    first.remote.on_backend_lost(RuntimeError("the cable was cut"))
    assert first.driver.system.bodies("q") == []
    second.channel.continue_delivery_tags(first.channel)
    assert second.driver.taken("nack") == [("nack", b"0", b"1", b"2")]
    second.channel.continue_delivery_tags(first.channel)
    assert second.driver.taken("nack") == []
    with pytest.raises(exceptions.LeaseLost):
        second.channel.ack(1)


@pytest.mark.parametrize("method", ["version", "nack"])
def test_losing_the_backend_again_during_channel_recovery_is_retried(
    side: FakeSide, opened: Opened, method: str
) -> None:
    side.hold(1)
    side.remote.on_backend_lost(OSError("it is gone"))
    second = opened()
    second.driver.fails.add(method)
    with pytest.raises(exceptions.RecoverableConnectionError):
        second.channel.continue_delivery_tags(side.channel)
