"""The transport contract: each feature must work or be rejected, as the capabilities state.

To test a new transport, add a row to `TRANSPORTS` in `rows.py` that says how to connect to it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from minibroker.wire.amqp.spec import (
    BasicQos,
    BasicRecover,
    ConfirmSelect,
    ExchangeBind,
    ExchangeDeclare,
    ExchangeDelete,
    ExchangeUnbind,
    QueueBind,
    QueueDeclare,
    QueueDelete,
    QueuePurge,
    QueueUnbind,
    TxCommit,
    TxRollback,
    TxSelect,
)
from minibroker_client import exceptions
from minibroker_client.transport import get_transport
from minibroker_client.transport.base import (
    Address,
    Listener,
    Transport,
)

from ...support.waiting import TIMEOUT
from .rows import TRANSPORTS
from .side import Side

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(params=TRANSPORTS)
def address(request: pytest.FixtureRequest) -> Iterator[Address]:
    yield from TRANSPORTS[request.param]()


@pytest.fixture
def transport(address: Address) -> Transport:
    return get_transport(address.transport)


@pytest.fixture
def side(transport: Transport, address: Address) -> Iterator[Side]:
    side = Side(transport, address)
    yield side
    side.connection.close()


@pytest.fixture
def other(transport: Transport, address: Address, side: Side) -> Iterator[Side]:
    other = Side(transport, address)
    yield other
    other.connection.close()


def test_a_message_arrives_as_it_was_published_and_is_gone_once_acked(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.publish("q", b"body", content_type="text/plain", headers={"a": [1]}, priority=3)
    tag = side.channel.consume("q", side.deliveries.append)
    assert side.gets(b"body")
    [delivery] = side.deliveries
    assert delivery.consumer is not None
    assert delivery.consumer.tag == tag
    assert (delivery.message.exchange, delivery.message.routing_key) == ("", "q")
    properties = delivery.message.properties
    assert (properties.content_type, properties.headers, properties.priority) == (
        "text/plain",
        {"a": [1]},
        3,
    )
    assert (properties.correlation_id, properties.message_id) == (None, None)
    side.channel.ack(delivery.tag)
    side.channel.close()
    assert side.connection.channel(Listener(print, print)).get("q") is None


def test_the_deprecated_cluster_id_is_delivered(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.publish("q", b"body", cluster_id="east")
    side.channel.consume("q", side.deliveries.append, no_ack=True)
    assert side.gets(b"body")
    assert side.deliveries[0].message.properties.cluster_id == "east"


def test_an_unknown_property_is_rejected(side: Side) -> None:
    with pytest.raises(TypeError, match="colour"):
        side.channel.properties({"colour": "red"})


def test_drain_raises_timeout_error(side: Side) -> None:
    with pytest.raises(TimeoutError):
        side.connection.drain(0)
    with pytest.raises(TimeoutError):
        side.connection.drain(0.001)


def test_a_rejected_message_is_requeued_or_discarded(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.publish("q")
    first = side.channel.get("q")
    assert first is not None
    assert not first.delivery.redelivered
    side.channel.reject(first.delivery.tag, requeue=True)
    second = side.channel.get("q")
    assert second is not None
    assert second.delivery.redelivered
    side.channel.reject(second.delivery.tag, requeue=False)
    assert side.channel.get("q") is None


def test_nack_with_multiple_covers_all_deliveries_up_to_a_tag(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    for body in (b"1", b"2", b"3"):
        side.publish("q", body)
    side.channel.consume("q", side.deliveries.append)
    assert side.gets(b"1", b"2", b"3")
    side.channel.nack(side.deliveries[1].tag, multiple=True, requeue=False)
    side.channel.ack(0, multiple=True)
    side.channel.close()
    assert side.connection.channel(Listener(print, print)).call(QueueDeclare("q")) == ("q", 0, 0)


def test_unacked_messages_are_requeued_when_their_channel_closes(side: Side, other: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.publish("q")
    assert side.channel.get("q") is not None
    assert other.channel.get("q") is None
    side.channel.close()
    assert side.channel.closed
    # For a channel without consumers, RabbitMQ confirms the close before the queue has requeued.
    other.channel.consume("q", other.deliveries.append)
    other.drain_until(lambda: other.deliveries)
    assert other.deliveries[0].redelivered


def test_recover_requeues_unacked_messages(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.publish("q")
    assert side.channel.get("q") is not None
    side.channel.call(BasicRecover(requeue=True))
    assert side.channel.get("q", no_ack=True) is not None


def test_prefetch_limits_unacked_messages(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.channel.call(BasicQos(prefetch_count=1))
    side.channel.consume("q", side.deliveries.append)
    side.publish("q", b"1")
    side.publish("q", b"2")
    assert side.gets(b"1")
    side.channel.ack(side.deliveries[0].tag)
    assert side.gets(b"1", b"2")


def test_a_cancelled_consumer_gets_no_more(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    tag = side.channel.consume("q", side.deliveries.append, tag="mine", no_ack=True)
    assert tag == "mine"
    side.publish("q", b"1")
    assert side.gets(b"1")
    side.channel.cancel("mine")
    side.channel.cancel("nobody")
    side.publish("q", b"2")
    assert side.gets(b"1")


def test_a_deleted_queue_cancels_its_consumer(side: Side, other: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.channel.consume("q", side.deliveries.append, tag="mine")
    assert other.channel.call(QueueDelete("q")).message_count == 0
    side.drain_until(lambda: side.cancelled)
    assert side.cancelled == ["mine"]


def test_exchanges_route_to_queues_and_to_exchanges(side: Side) -> None:
    channel = side.channel
    channel.call(ExchangeDeclare("source", "topic"))
    channel.call(ExchangeDeclare("target", "fanout"))
    channel.call(ExchangeBind("target", "source", "a.*"))
    channel.call(QueueDeclare("q"))
    channel.call(QueueBind("q", "target"))
    channel.publish("source", "a.b", b"1", channel.properties({}))
    assert channel.call(QueuePurge("q")).message_count == 1
    channel.call(ExchangeUnbind("target", "source", "a.*"))
    channel.publish("source", "a.b", b"2", channel.properties({}))
    assert channel.call(QueuePurge("q")).message_count == 0
    channel.call(QueueUnbind("q", "target"))
    channel.call(ExchangeDelete("target", if_unused=True))
    channel.call(ExchangeDelete("source"))
    with pytest.raises(exceptions.NotFound):
        channel.call(ExchangeDeclare("source", passive=True))


def test_arguments_are_copied_at_the_time_of_the_call(side: Side) -> None:
    arguments = {"x-message-ttl": 60_000}
    side.channel.call(QueueDeclare("q", arguments=arguments))
    arguments["x-message-ttl"] = 2
    side.channel.call(QueueDeclare("q", arguments={"x-message-ttl": 60_000}))


def test_an_inequivalent_queue_declaration_is_rejected(side: Side, other: Side) -> None:
    side.channel.call(QueueDeclare("q", arguments={"x-message-ttl": 60_000}))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'x-message-ttl'"):
        other.channel.call(QueueDeclare("q"))


def test_a_soft_error_closes_the_channel_and_leaves_the_connection(side: Side) -> None:
    with pytest.raises(exceptions.NotFound, match="nowhere") as caught:
        side.channel.get("nowhere")
    assert caught.value.reply_code == 404
    assert caught.value.method == "basic.get"
    assert side.channel.closed
    assert not side.connection.closed
    for call in (
        lambda: side.channel.call(QueueDeclare("q")),
        lambda: side.channel.publish("", "q", b"", side.channel.properties({})),
        lambda: side.channel.ack(1),
    ):
        with pytest.raises(exceptions.RecoverableConnectionError, match="channel is closed"):
            call()
    side.channel.close()
    again = side.connection.channel(Listener(print, print))
    assert again.channel_id == 2
    again.call(QueueDeclare("q"))


def test_a_hard_error_closes_the_connection(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.channel.consume("q", side.deliveries.append, tag="mine")
    with pytest.raises(exceptions.NotAllowed, match="mine") as caught:
        side.channel.consume("q", side.deliveries.append, tag="mine")
    assert caught.value.reply_code == 530
    assert side.connection.closed
    assert side.channel.closed
    for call in (
        lambda: side.channel.call(QueueDeclare("q")),
        lambda: side.connection.channel(Listener(print, print)),
        lambda: side.connection.drain(0),
    ):
        with pytest.raises(exceptions.RecoverableConnectionError, match="connection is closed"):
            call()
    side.connection.close()


def test_an_unknown_tag_is_a_soft_error(side: Side) -> None:
    def ack() -> None:
        side.channel.ack(7)
        side.drain_until(lambda: False)  # over a socket, the error arrives later

    with pytest.raises(exceptions.PreconditionFailed, match="unknown delivery tag 7"):
        ack()
    assert side.channel.closed


def test_an_unroutable_mandatory_message_is_returned(side: Side, transport: Transport) -> None:
    assert transport.capabilities.returns
    side.publish("nowhere", b"back")
    side.drain_until(lambda: side.returned)
    [returned] = side.returned
    assert returned.message.body == b"back"
    assert (returned.reply_code, returned.reply_text) == (312, "NO_ROUTE")


def test_a_publish_is_confirmed(side: Side, transport: Transport) -> None:
    assert transport.capabilities.confirms
    side.channel.call(QueueDeclare("q"))
    assert side.publish("q") == 0
    side.channel.call(ConfirmSelect())
    first, second = side.publish("q"), side.publish("nowhere")
    assert (first, second) == (1, 2)
    assert side.channel.confirmed(second, timeout=TIMEOUT)
    assert len(side.returned) == 1
    assert side.channel.confirmed(first, timeout=TIMEOUT)


def test_a_publish_to_a_full_queue_is_nacked(side: Side, transport: Transport) -> None:
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    if not transport.capabilities.length_limit:
        with pytest.raises(exceptions.NotSupported, match="x-max-length"):
            side.channel.call(QueueDeclare("q", arguments=full))
        return
    side.channel.call(QueueDeclare("q", arguments=full))
    side.channel.call(ConfirmSelect())
    first, second = side.publish("q"), side.publish("q")
    assert side.channel.confirmed(first, timeout=TIMEOUT)
    assert not side.channel.confirmed(second, timeout=TIMEOUT)


def test_deliveries_that_arrive_while_waiting_for_a_confirm_are_kept_in_order(side: Side) -> None:
    side.channel.call(QueueDeclare("q"))
    side.channel.consume("q", side.deliveries.append)
    side.publish("q", b"1")
    side.channel.call(ConfirmSelect())
    assert side.channel.confirmed(side.publish("q", b"2"), timeout=TIMEOUT)
    assert side.deliveries == []
    assert side.gets(b"1", b"2")


def test_a_transaction_publishes_and_settles_at_its_commit(
    side: Side, transport: Transport
) -> None:
    side.channel.call(QueueDeclare("q"))
    if not transport.capabilities.transactions:
        with pytest.raises(exceptions.NotSupported, match="use publisher confirms"):
            side.channel.call(TxSelect())
        return
    side.channel.call(TxSelect())
    side.publish("q")
    side.channel.call(TxRollback())
    side.publish("q")
    assert side.channel.get("q") is None
    side.channel.call(TxCommit())
    assert side.channel.get("q") is not None


def test_closing_a_connection_deletes_its_exclusive_queues(side: Side, other: Side) -> None:
    side.channel.call(QueueDeclare("mine", exclusive=True))
    with pytest.raises(exceptions.ResourceLocked):
        other.channel.get("mine")
    side.connection.close()
    side.connection.close()
    with pytest.raises(exceptions.NotFound):  # noqa: PT012 -- RabbitMQ deletes it a moment later
        while True:
            with suppress(exceptions.ResourceLocked):
                assert other.connection.channel(Listener(print, print)).get("mine"), "not locked"


def test_heartbeats_may_be_checked_at_any_time(side: Side) -> None:
    side.connection.heartbeat_check()


def test_an_unknown_virtual_host_is_rejected(transport: Transport, address: Address) -> None:
    if not transport.capabilities.virtual_hosts:
        return  # every name is a valid namespace
    unknown = replace(address, virtual_host="x")
    with pytest.raises(exceptions.NotAllowed, match="vhost x not found"):
        transport.connect(unknown)
