"""Broker errors as py-amqp exceptions, and the channel or connection that each one closes."""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Any

import pytest

from minibroker import ManualClock, errors
from minibroker.errors import PreconditionFailed
from minibroker.kombu.conversions import already_closed, as_amqp_error
from minibroker.wire.amqp import spec

kombu: Any = import_module("kombu")
exceptions: Any = import_module("amqp.exceptions")
transport: Any = import_module("kombu.transport.pyamqp").Transport

BY_CODE = [
    kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, errors.AMQPError) and kind.reply_code
]


@pytest.mark.parametrize("kind", BY_CODE, ids=[kind.__name__ for kind in BY_CODE])
def test_each_error_has_its_exception_with_code_and_text(kind: type[errors.AMQPError]) -> None:
    converted: Any = as_amqp_error(kind("why"), spec.QueueDeclare)
    assert converted.reply_code == kind.reply_code
    assert converted.reply_text == f"{kind.reply_name} - why"
    assert converted.method_name == "Queue.declare"
    soft = issubclass(kind, errors.ChannelException)
    assert isinstance(converted, exceptions.ChannelError if soft else exceptions.ConnectionError)
    if kind.reply_code != 312:
        assert type(converted) is exceptions.ERROR_MAP[kind.reply_code]


def test_errors_without_a_reply_code_are_recoverable_for_kombu() -> None:
    for error in (errors.PublisherBlocked("full"), errors.LogError("disk"), None):
        converted = already_closed("connection") if error is None else as_amqp_error(error)
        assert isinstance(converted, transport.recoverable_connection_errors)
    assert "timed out: full" in str(as_amqp_error(errors.PublisherBlocked("full")))


# -- channel and connection closure


def message(channel: Any, body: str = "1") -> Any:
    return channel.prepare_message(body)


def test_error_closes_the_channel_and_releases_its_state(channel: Any) -> None:
    channel.queue_declare("q")
    channel.basic_publish(message(channel), "", "q")
    got = channel.basic_get("q")
    before = channel.inner
    with pytest.raises(exceptions.PreconditionFailed, match="unknown delivery tag 7"):
        channel.basic_ack(7)
    assert before.closed
    assert channel.is_open
    assert channel.queue_declare("q", passive=True).message_count == 1
    with pytest.raises(exceptions.PreconditionFailed, match="unknown delivery tag 1"):
        channel.basic_ack(got.delivery_tag)


def test_channel_error_does_not_affect_other_channels(connection: Any) -> None:
    one, other = connection.channel(), connection.channel()
    other.queue_declare("q", exclusive=True)
    with pytest.raises(exceptions.NotFound):
        one.queue_bind("q", "nowhere")
    assert other.queue_declare("q", passive=True).queue == "q"


def test_channel_closed_by_the_broker_raises_once(connection: Any, channel: Any) -> None:
    for use_it in (
        partial(connection.drain_events, timeout=0),
        partial(channel.queue_declare, "q"),
    ):
        with channel.inner.lock:
            channel.inner._close_with_error(PreconditionFailed("for a reason"))
        with pytest.raises(exceptions.PreconditionFailed, match="for a reason"):
            use_it()
        assert channel.queue_declare("q").queue == "q"


def test_channel_error_is_raised_even_after_the_connection_closed(
    connection: Any, channel: Any
) -> None:
    with channel.inner.lock:
        channel.inner._close_with_error(PreconditionFailed("for a reason"))
    channel.inner.connection.close()
    with pytest.raises(exceptions.PreconditionFailed, match="for a reason"):
        connection.drain_events(timeout=0)


def test_consumer_timeout_closes_the_channel(
    connection: Any, channel: Any, broker_clock: ManualClock
) -> None:
    channel.queue_declare("q", auto_delete=False)
    channel.basic_publish(message(channel), "", "q")
    channel.basic_consume("q", callback=lambda _: None)
    connection.drain_events(timeout=0)
    broker_clock.advance("32m")
    with pytest.raises(exceptions.PreconditionFailed, match="acknowledgement.*timed out"):
        connection.drain_events(timeout=0)
    assert channel.basic_get("q").delivery_info["redelivered"]


def test_exceeding_the_channel_limit_closes_the_connection_with_a_reason(
    connection: Any, channel: Any, default_broker: Any
) -> None:
    default_broker.add_user("guest", channels=1)
    with pytest.raises(exceptions.NotAllowed, match="channels"):
        connection.channel()
    assert not channel.is_open


def test_closed_channel_rejects_every_operation(connection: Any) -> None:
    channel = connection.channel()
    channel.close()
    channel.close()
    channel.basic_cancel("c")
    assert not channel.is_open
    with pytest.raises(exceptions.RecoverableConnectionError, match="already closed"):
        channel.queue_declare("q")
    with connection.channel() as other:
        assert other.is_open
    assert not other.is_open


def test_flow_cannot_be_stopped_as_in_rabbitmq(channel: Any) -> None:
    channel.flow(True)
    with pytest.raises(exceptions.AMQPNotImplementedError, match="active=false"):
        channel.flow(False)


def test_deliveries_are_kombu_messages(connection: Any, channel: Any) -> None:
    queue = connection.SimpleQueue("q")
    queue.put({"a": 1}, headers={"h": [1]})
    got = queue.get(timeout=5)
    assert type(got) is type(channel).Message
    assert (got.payload, got.headers, got.channel) == ({"a": 1}, {"h": [1]}, queue.channel)
    got.ack()
    assert got.acknowledged
