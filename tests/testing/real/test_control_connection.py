"""The control connection: inspecting and deleting independently of the test's clients."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.errors import ConnectionForced
from minibroker.testing.real.control_connection import ControlConnection
from minibroker_client.exceptions import NotFound, ResourceLocked

if TYPE_CHECKING:
    from minibroker.model.channel import Channel


@pytest.fixture
def control(upstream_url: str) -> Iterator[ControlConnection]:
    """Yield a control connection, which connects on first use."""
    control = ControlConnection(upstream_url)
    yield control
    control.close()


@pytest.fixture
def channel(upstream: Broker) -> Channel:
    """Return an in-process channel on the upstream broker."""
    return upstream.connect(user="bob").channel()


def test_product_names_the_broker(control: ControlConnection) -> None:
    assert control.product().startswith("RabbitMQ ")


def test_existence_and_counts_are_reported(control: ControlConnection, channel: Channel) -> None:
    channel.declare_queue("q")
    channel.declare_exchange("e", "fanout")
    channel.publish("", "q", b"1")
    assert control.state("q")[1:] == (1, 0)
    assert (control.has("queue", "q"), control.has("queue", "r")) == (True, False)
    assert (control.has("exchange", "e"), control.has("exchange", "f")) == (True, False)
    with pytest.raises(NotFound):
        control.state("r")


def test_peek_leaves_all_messages_in_order(control: ControlConnection, channel: Channel) -> None:
    channel.declare_queue("q")
    for body in (b"1", b"2", b"3"):
        channel.publish("", "q", body)
    assert [(each.body, each.redelivered) for each in control.peek("q")] == [
        (b"1", False), (b"2", False), (b"3", False),
    ]  # fmt: skip
    assert [(each.body, each.redelivered) for each in control.peek("q")] == [
        (b"1", True), (b"2", True), (b"3", True),
    ]  # fmt: skip
    assert control.state("q").message_count == 3


def test_deleting_a_missing_object_does_nothing(
    control: ControlConnection, channel: Channel
) -> None:
    channel.declare_queue("q")
    channel.declare_exchange("e", "fanout")
    for _ in range(2):
        control.delete("queue", "q")
        control.delete("exchange", "e")
    assert not control.has("queue", "q")
    assert not control.has("exchange", "e")


def test_deleting_an_exclusive_queue_waits_and_then_raises(
    control: ControlConnection, channel: Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    channel.declare_queue("mine", exclusive=True)
    assert control.has("queue", "mine")
    monkeypatch.setattr("minibroker.testing.real.control_connection.DELETE_TIMEOUT", 0)
    with pytest.raises(ResourceLocked, match="'mine'"):
        control.delete("queue", "mine")


def test_rejected_login_raises_without_the_password(
    upstream: Broker,
) -> None:
    with upstream.listen(port=0) as server:
        control = ControlConnection(server.url.replace("//", "//bob:hunter23@", 1))
        with pytest.raises(OSError, match="ACCESS_REFUSED") as refused:
            control.product()
    with pytest.raises(OSError, match="cannot connect") as gone:
        control.product()
    for error in (refused, gone):
        assert "hunter" not in str(error.value)
        assert error.value.__cause__ is None


def test_control_connection_reconnects_after_a_lost_connection(
    control: ControlConnection, upstream: Broker
) -> None:
    assert not control.has("queue", "q")
    for vhost in upstream.vhosts.values():
        for connection in list(vhost.connections):
            connection.close(ConnectionForced("by the test"))
    with suppress(OSError):  # the call that detects the lost connection may fail
        control.has("queue", "q")
    assert not control.has("queue", "q")
