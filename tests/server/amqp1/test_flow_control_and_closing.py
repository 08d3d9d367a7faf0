"""Flow control, heartbeats and broker-initiated closes on AMQP 1.0 connections."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock
from minibroker.errors import ConnectionForced
from minibroker.server import ServerSettings
from minibroker.wire.amqp1.frames import HEARTBEAT, frame
from minibroker.wire.amqp1.records import (
    Accepted,
    Begin,
    Close,
    Detach,
    Disposition,
    End,
    Flow,
    Transfer,
    record_of,
)
from minibroker.wire.amqp1.sections import DATA, section
from minibroker.wire.amqp1.values import Described, Symbol, encode

from .amqp1_pair import Client, condition

if TYPE_CHECKING:
    from minibroker.model.channel import Channel


def test_a_publisher_is_blocked_during_an_alarm() -> None:
    with Broker(clock=ManualClock(), memory_limit=1000) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        channel.declare_queue("large", durable=True)
        client = Client(broker).login()
        client.sender("/queues/q")
        client.received.clear()
        channel.publish("", "large", bytes(2000))
        client.publish(b"1")
        assert not client.server.reading
        assert not client.received
        channel.purge_queue("large")
        client.read()
        assert type(record_of(client.expect(Disposition).state)) is Accepted
        assert client.server.reading


def test_an_idle_client_gets_heartbeats_and_a_silent_one_times_out() -> None:
    clock = ManualClock()
    with Broker(clock=clock) as broker:
        client = Client(broker, ServerSettings(heartbeat=60)).login(idle_time_out=10_000)
        clock.advance(5)
        clock.advance(5)
        assert HEARTBEAT in b"".join(client.server.take())
        clock.advance(30)
        assert client.server.aborted


def test_the_broker_sends_the_reason_for_a_close(client: Client) -> None:
    client.server.fail(ConnectionForced("broker forced connection closure with reason 'shutdown'"))
    client.read()
    assert condition(client.expect(Close).error) == "amqp:internal-error"
    client.send_records(Close())
    assert client.server.ending


def test_a_lost_connection_loses_no_messages(client: Client, channel: Channel) -> None:
    channel.publish("", "q", b"1")
    client.receiver("/queues/q")
    assert len(client.bodies()) == 1
    client.server.lost()
    assert channel.get("q") is not None


def test_sessions_are_independent(client: Client, channel: Channel) -> None:
    client.send_records(Begin(None, 0, 1000, 1000), channel=3)
    client.expect(Begin)
    client.send_records(Transfer(7, 0, b"", 0), channel=3)
    assert condition(client.expect(End).error) == "amqp:session:unattached-handle"
    client.send_records(Flow(0, 1, 0, 1, 7), End(), channel=3)
    assert not client.received
    client.send_records(Begin(None, 0, 1000, 1000), channel=3)
    client.expect(Begin)
    client.sender("/queues/q")
    client.publish(b"1")
    assert type(record_of(client.expect(Disposition).state)) is Accepted


def test_frames_for_a_rejected_link_are_ignored(client: Client) -> None:
    client.sender("/queues/none")
    client.expect(Detach)
    client.publish(b"1")
    client.send_records(Flow(0, 1000, 1, 1000, 0), Detach(0, closed=True))
    assert not client.received


@pytest.mark.parametrize("channel_number", [64, 65535])
def test_exceeding_the_session_limit_closes_the_connection(
    client: Client, channel_number: int
) -> None:
    client.send_records(Begin(None, 0, 1, 1), channel=channel_number)
    assert condition(client.expect(Close).error) == "amqp:connection:framing-error"


def test_the_close_reason_is_sent_even_if_a_queue_was_just_deleted(client, channel):
    client.receiver("/queues/q")
    channel.delete_queue("q")
    client.server.model.close(ConnectionForced("by an administrator"))
    client.read()
    assert condition(client.expect(Close).error) == "amqp:internal-error"


def test_a_close_directly_after_an_invalid_frame_is_handled(client):
    client.send_records(Begin(None, 0, 1, 1), Close(), channel=64)
    assert client.server.ending


def test_a_transfer_with_a_symbolic_descriptor_is_blocked_too():
    with Broker(clock=ManualClock(), memory_limit=1000, blocked_timeout=0) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True)
        client = Client(broker).login()
        client.sender("/queues/q")
        channel.publish("", "q", bytes(2000))
        fields = Transfer(0, 0, b"t", 0).described().value
        named = encode(Described(Symbol("amqp:transfer:list"), fields))
        client.send(frame(0, named + section(DATA, b"1")))
        assert not client.server.reading
        channel.purge_queue("q")
        client.read()
        assert type(record_of(client.expect(Disposition).state)) is Accepted
