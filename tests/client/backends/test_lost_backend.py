"""When the backend is lost, the connection closes, reports the reason, and makes no more calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.errors import ConnectionForced
from minibroker.wire.amqp.spec import ExchangeDeclare, QueueBind, QueueDeclare, QueuePurge
from minibroker_client import exceptions

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import FakeClient

    OpenClient = Callable[..., FakeClient]

METHODS = ["version", "load", "add", "declare", "put", "lease", "ack", "nack", "size", "purge"]


def call_every_method(client: FakeClient) -> None:
    """Perform operations that call every driver method."""
    client.channel.call(QueueDeclare("other"))
    client.publish("q")
    client.channel.call(QueuePurge("q"))
    client.publish("q")
    client.publish("q")
    client.consume()
    client.drain_all()
    client.channel.ack(1)
    client.channel.nack(2)
    client.channel.call(QueueDeclare("q", passive=True))


def test_the_scenario_calls_all_driver_methods_when_nothing_fails(
    client: FakeClient, open_client: OpenClient
) -> None:
    open_client().channel.call(QueueDeclare("of another"))
    call_every_method(client)
    assert {call[0] for call in client.driver.calls} >= set(METHODS)


@pytest.mark.parametrize("method", METHODS)
def test_a_failure_in_any_driver_method_ends_the_connection(
    client: FakeClient, open_client: OpenClient, method: str
) -> None:
    open_client().channel.call(QueueDeclare("of another"))
    client.driver.failing_methods.add(method)
    with pytest.raises(exceptions.ConnectionForced, match=f"{method} failed"):
        call_every_method(client)
    assert client.connection.closed
    assert client.channel.lost
    assert client.driver.calls[-1] == ("close",)
    assert client.renewer.calls[-1] == "stop"


def test_a_lost_backend_receives_no_more_calls(client: FakeClient) -> None:
    client.channel.call(QueueDeclare("mine", exclusive=True))
    client.channel.call(ExchangeDeclare("e", "fanout", auto_delete=True))
    client.channel.call(QueueBind("mine", "e"))
    client.publish("q")
    client.consume()
    client.drain_all()
    client.driver.calls.clear()
    client.backend.on_backend_lost(RuntimeError("the cable was cut"))
    assert client.driver.calls == [("close",)]
    with pytest.raises(exceptions.RecoverableConnectionError):
        client.publish("q")
    client.connection.close()
    assert client.driver.calls == [("close",)]


def test_the_first_close_reason_is_kept(client: FakeClient) -> None:
    first = client.backend.on_backend_lost(RuntimeError("first"))
    assert isinstance(first, ConnectionForced)
    assert client.backend.on_backend_lost(RuntimeError("second")) is first is client.backend._error


def test_a_driver_bug_is_not_treated_as_a_lost_backend(
    client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    def mistaken(*_: object) -> None:
        raise AttributeError("a mistake")

    client.consume()
    monkeypatch.setattr(client.driver, "lease", mistaken)
    with pytest.raises(AttributeError, match="a mistake"):
        client.connection.drain(0)
    assert not client.connection.closed


def test_every_call_reports_why_the_connection_was_lost(client: FakeClient) -> None:
    client.driver.failing_methods.add("put")
    for _ in range(2):
        with pytest.raises(exceptions.ConnectionForced, match="put failed"):
            client.publish("q")


def test_drain_reports_a_loss_detected_in_the_background(client: FakeClient) -> None:
    client.consume()
    client.backend.on_backend_lost(RuntimeError("the cable was cut"))
    with pytest.raises(exceptions.ConnectionForced, match="the cable was cut"):
        client.connection.drain(0)
    assert client.channel.lost


def test_fetch_reports_why_the_backend_was_lost(client: FakeClient) -> None:
    link: Any = client.connection
    client.consume()
    client.driver.failing_methods.add("lease")
    with pytest.raises(exceptions.ConnectionForced, match="lease failed"):
        link.fetch(0.0)
    assert link.closed


def test_a_lost_connections_leases_are_requeued_by_the_next_connection(
    open_client: OpenClient,
) -> None:
    first, second = open_client(), open_client()
    first.channel.call(QueueDeclare("q"))
    for number in range(3):
        first.publish("q", b"%d" % number)
    first.consume()
    first.grow_lease_batch()
    first.connection.drain(0)
    first.backend.on_backend_lost(RuntimeError("the cable was cut"))
    assert first.driver.backend.bodies("q") == []
    second.channel.continue_delivery_tags(first.channel)
    assert second.driver.pop_calls("nack") == [("nack", b"0", b"1", b"2")]
    second.channel.continue_delivery_tags(first.channel)
    assert second.driver.pop_calls("nack") == []
    with pytest.raises(exceptions.LeaseLost):
        second.channel.ack(1)


@pytest.mark.parametrize("method", ["version", "nack"])
def test_losing_the_backend_again_during_channel_recovery_is_retried(
    client: FakeClient, open_client: OpenClient, method: str
) -> None:
    client.hold(1)
    client.backend.on_backend_lost(OSError("it is gone"))
    second = open_client()
    second.driver.failing_methods.add(method)
    with pytest.raises(exceptions.RecoverableConnectionError):
        second.channel.continue_delivery_tags(client.channel)
