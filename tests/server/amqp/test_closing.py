"""Closing a connection from either side or by timeout: one notification, and nothing leaks."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ConnectionForced, NotFound
from minibroker.server import ServerSettings
from minibroker.server.protocol import CLOSED, CLOSING, OPEN
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame

from ...support.raw_client import Received
from ..pair import Client, publish_frames

if TYPE_CHECKING:
    from minibroker import Broker, ManualClock

SHUTDOWN = ConnectionForced("shutdown")
CLOSE = Received(0, spec.ConnectionClose(320, "CONNECTION_FORCED - shutdown", 0, 0))


def reasons(client: Client) -> list[object]:
    """Return the logged reasons for closing the connection."""
    return [fields["reason"] for event, fields in client.outlet.events if event == "closed"]


def test_the_broker_closes_a_connection_and_waits_for_close_ok(
    broker: Broker, client: Client
) -> None:
    client.declare(1, "mine", exclusive=True, durable=False)
    woken = client.outlet.wakeups
    client.server.fail(SHUTDOWN)
    assert client.outlet.wakeups > woken
    assert "mine" not in broker.vhosts["/"].queues
    assert client.read() == [CLOSE]
    assert (client.server.state, client.server.ending) == (CLOSING, False)
    assert client.send(0, spec.ConnectionCloseOk()) == []
    assert (client.server.state, client.server.ending) == (CLOSED, True)
    assert not client.server.aborted


def test_a_connection_is_closed_only_once_despite_further_errors(client: Client) -> None:
    client.server.fail(SHUTDOWN)
    client.server.fail(NotFound("again"), 1, 2)
    client.server.poll_broker()
    assert client.read() == [CLOSE]
    client.server.lost()
    client.server.lost()
    client.server.abort("again")
    client.server.fail(SHUTDOWN)
    assert client.read() == []
    assert reasons(client) == ["the client disconnected"]


def test_no_close_is_sent_before_the_protocol_header(broker: Broker) -> None:
    client = Client(broker)
    client.server.fail(SHUTDOWN)
    assert client.raw() == b""
    assert client.server.ending
    assert reasons(client) == ["CONNECTION_FORCED - shutdown"]


@pytest.mark.parametrize("answers", [True, False])
def test_a_client_must_answer_close_within_the_close_timeout(
    broker: Broker, clock: ManualClock, answers: bool
) -> None:
    client = Client(broker, ServerSettings(close_timeout=2)).open(1)
    client.server.fail(SHUTDOWN)
    if answers:
        client.send(0, spec.ConnectionCloseOk())
    clock.advance(1.999)
    assert not client.server.aborted
    clock.advance(1)
    assert client.server.aborted is not answers


def test_a_client_is_notified_when_the_broker_closes_its_model_connection(
    broker: Broker, client: Client
) -> None:
    broker.add_vhost("gone")
    other = Client(broker).open(1, vhost="gone")
    broker.delete_vhost("gone")
    assert other.outlet.wakeups
    (received,) = other.read()
    assert isinstance(received.method, spec.ConnectionClose)
    assert received.method.reply_code == 320
    assert client.server.state is OPEN


def test_a_closed_model_is_noticed_without_taking_the_output(
    broker: Broker, client: Client
) -> None:
    client.server.poll_broker()
    assert client.server.state is OPEN
    for connection in list(broker.vhosts["/"].connections):
        connection.close(ConnectionForced("by an operator"))
    client.server.poll_broker()
    assert client.server.state is CLOSING
    (received,) = client.read()
    text = "CONNECTION_FORCED - by an operator"
    assert received == Received(0, spec.ConnectionClose(320, text, 0, 0))


def test_an_aborted_client_is_sent_nothing_more(broker: Broker, client: Client) -> None:
    client.read()
    client.server.abort("why not")
    assert client.server.aborted
    assert client.raw() == b""
    assert reasons(client) == ["why not"]
    assert broker.vhosts["/"].connections == set()
    assert broker._next_deadline() is None
    assert client.feed(publish_frames(1, b"m", key="q")) == []


def test_pending_deliveries_are_sent_before_close_and_then_requeued(client: Client) -> None:
    client.declare(1, "q")
    client.send(1, spec.BasicConsume("q", "t"))
    client.server.receive(publish_frames(1, b"m", key="q"))
    client.server.fail(SHUTDOWN)
    delivered, close = client.read()
    assert (delivered.body, close) == (b"m", CLOSE)


def test_closing_a_connection_with_many_channels_requeues_in_order(broker: Broker) -> None:
    client = Client(broker).open(1, 2, 3)
    client.declare(1, "q")
    client.feed(b"".join(publish_frames(1, bytes((each,)), key="q") for each in range(9)))
    for channel in (3, 1, 2):
        client.send(channel, *[spec.BasicGet("q")] * 3)
    client.feed(method_frame(0, spec.ConnectionClose()))
    other = Client(broker).open(1)
    got = other.send(1, *[spec.BasicGet("q")] * 9)
    assert [each.body for each in got] == [bytes((each,)) for each in range(9)]
