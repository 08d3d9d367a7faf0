"""The transport contract: each feature must work or be rejected, as the capabilities state.

To test a new transport, add a row to `TRANSPORTS` in `addresses.py` that yields its address.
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
from .addresses import TRANSPORTS
from .clients import TransportClient

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(params=TRANSPORTS)
def address(request: pytest.FixtureRequest) -> Iterator[Address]:
    yield from TRANSPORTS[request.param]()


@pytest.fixture
def transport(address: Address) -> Transport:
    return get_transport(address.transport)


@pytest.fixture
def client(transport: Transport, address: Address) -> Iterator[TransportClient]:
    client = TransportClient(transport, address)
    yield client
    client.connection.close()


@pytest.fixture
def other(
    transport: Transport, address: Address, client: TransportClient
) -> Iterator[TransportClient]:
    other = TransportClient(transport, address)
    yield other
    other.connection.close()


def test_a_message_arrives_as_it_was_published_and_is_gone_once_acked(
    client: TransportClient,
) -> None:
    client.channel.call(QueueDeclare("q"))
    client.publish("q", b"body", content_type="text/plain", headers={"a": [1]}, priority=3)
    tag = client.channel.consume("q", client.deliveries.append)
    assert client.received_exactly(b"body")
    [delivery] = client.deliveries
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
    client.channel.ack(delivery.tag)
    client.channel.close()
    assert client.connection.channel(Listener(print, print)).get("q") is None


def test_the_deprecated_cluster_id_is_delivered(client: TransportClient) -> None:
    client.channel.call(QueueDeclare("q"))
    client.publish("q", b"body", cluster_id="east")
    client.channel.consume("q", client.deliveries.append, no_ack=True)
    assert client.received_exactly(b"body")
    assert client.deliveries[0].message.properties.cluster_id == "east"


def test_an_unknown_property_is_rejected(client: TransportClient) -> None:
    with pytest.raises(TypeError, match="colour"):
        client.channel.properties({"colour": "red"})


def test_drain_raises_timeout_error(client: TransportClient) -> None:
    with pytest.raises(TimeoutError):
        client.connection.drain(0)
    with pytest.raises(TimeoutError):
        client.connection.drain(0.001)


def test_a_rejected_message_is_requeued_or_discarded(client: TransportClient) -> None:
    client.channel.call(QueueDeclare("q"))
    client.publish("q")
    first = client.channel.get("q")
    assert first is not None
    assert not first.delivery.redelivered
    client.channel.reject(first.delivery.tag, requeue=True)
    second = client.channel.get("q")
    assert second is not None
    assert second.delivery.redelivered
    client.channel.reject(second.delivery.tag, requeue=False)
    assert client.channel.get("q") is None


def test_nack_with_multiple_covers_all_deliveries_up_to_a_tag(client: TransportClient) -> None:
    client.channel.call(QueueDeclare("q"))
    for body in (b"1", b"2", b"3"):
        client.publish("q", body)
    client.channel.consume("q", client.deliveries.append)
    assert client.received_exactly(b"1", b"2", b"3")
    client.channel.nack(client.deliveries[1].tag, multiple=True, requeue=False)
    client.channel.ack(0, multiple=True)
    client.channel.close()
    assert client.connection.channel(Listener(print, print)).call(QueueDeclare("q")) == ("q", 0, 0)


def test_unacked_messages_are_requeued_when_their_channel_closes(
    client: TransportClient, other: TransportClient
) -> None:
    client.channel.call(QueueDeclare("q"))
    client.publish("q")
    assert client.channel.get("q") is not None
    assert other.channel.get("q") is None
    client.channel.close()
    assert client.channel.closed
    # For a channel without consumers, RabbitMQ confirms the close before the queue has requeued.
    other.channel.consume("q", other.deliveries.append)
    other.drain_until(lambda: other.deliveries)
    assert other.deliveries[0].redelivered


def test_recover_requeues_unacked_messages(client: TransportClient) -> None:
    client.channel.call(QueueDeclare("q"))
    client.publish("q")
    assert client.channel.get("q") is not None
    client.channel.call(BasicRecover(requeue=True))
    assert client.channel.get("q", no_ack=True) is not None


def test_prefetch_limits_unacked_messages(client: TransportClient) -> None:
    client.channel.call(QueueDeclare("q"))
    client.channel.call(BasicQos(prefetch_count=1))
    client.channel.consume("q", client.deliveries.append)
    client.publish("q", b"1")
    client.publish("q", b"2")
    assert client.received_exactly(b"1")
    client.channel.ack(client.deliveries[0].tag)
    assert client.received_exactly(b"1", b"2")


def test_a_cancelled_consumer_gets_no_more(client: TransportClient) -> None:
    client.channel.call(QueueDeclare("q"))
    tag = client.channel.consume("q", client.deliveries.append, tag="mine", no_ack=True)
    assert tag == "mine"
    client.publish("q", b"1")
    assert client.received_exactly(b"1")
    client.channel.cancel("mine")
    client.channel.cancel("nobody")
    client.publish("q", b"2")
    assert client.received_exactly(b"1")


def test_a_deleted_queue_cancels_its_consumer(
    client: TransportClient, other: TransportClient
) -> None:
    client.channel.call(QueueDeclare("q"))
    client.channel.consume("q", client.deliveries.append, tag="mine")
    assert other.channel.call(QueueDelete("q")).message_count == 0
    client.drain_until(lambda: client.cancelled)
    assert client.cancelled == ["mine"]


def test_exchanges_route_to_queues_and_to_exchanges(client: TransportClient) -> None:
    channel = client.channel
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


def test_arguments_are_copied_at_the_time_of_the_call(client: TransportClient) -> None:
    arguments = {"x-message-ttl": 60_000}
    client.channel.call(QueueDeclare("q", arguments=arguments))
    arguments["x-message-ttl"] = 2
    client.channel.call(QueueDeclare("q", arguments={"x-message-ttl": 60_000}))


def test_an_inequivalent_queue_declaration_is_rejected(
    client: TransportClient, other: TransportClient
) -> None:
    client.channel.call(QueueDeclare("q", arguments={"x-message-ttl": 60_000}))
    with pytest.raises(exceptions.PreconditionFailed, match="inequivalent arg 'x-message-ttl'"):
        other.channel.call(QueueDeclare("q"))


def test_a_soft_error_closes_the_channel_and_leaves_the_connection(client: TransportClient) -> None:
    with pytest.raises(exceptions.NotFound, match="nowhere") as caught:
        client.channel.get("nowhere")
    assert caught.value.reply_code == 404
    assert caught.value.method == "basic.get"
    assert client.channel.closed
    assert not client.connection.closed
    for call in (
        lambda: client.channel.call(QueueDeclare("q")),
        lambda: client.channel.publish("", "q", b"", client.channel.properties({})),
        lambda: client.channel.ack(1),
    ):
        with pytest.raises(exceptions.RecoverableConnectionError, match="channel is closed"):
            call()
    client.channel.close()
    again = client.connection.channel(Listener(print, print))
    assert again.channel_id == 2
    again.call(QueueDeclare("q"))


def test_a_hard_error_closes_the_connection(client: TransportClient) -> None:
    client.channel.call(QueueDeclare("q"))
    client.channel.consume("q", client.deliveries.append, tag="mine")
    with pytest.raises(exceptions.NotAllowed, match="mine") as caught:
        client.channel.consume("q", client.deliveries.append, tag="mine")
    assert caught.value.reply_code == 530
    assert client.connection.closed
    assert client.channel.closed
    for call in (
        lambda: client.channel.call(QueueDeclare("q")),
        lambda: client.connection.channel(Listener(print, print)),
        lambda: client.connection.drain(0),
    ):
        with pytest.raises(exceptions.RecoverableConnectionError, match="connection is closed"):
            call()
    client.connection.close()


def test_an_unknown_tag_is_a_soft_error(client: TransportClient) -> None:
    def ack() -> None:
        client.channel.ack(7)
        client.drain_until(lambda: False)  # over a socket, the error arrives later

    with pytest.raises(exceptions.PreconditionFailed, match="unknown delivery tag 7"):
        ack()
    assert client.channel.closed


def test_an_unroutable_mandatory_message_is_returned(
    client: TransportClient, transport: Transport
) -> None:
    assert transport.capabilities.returns
    client.publish("nowhere", b"back")
    client.drain_until(lambda: client.returned)
    [returned] = client.returned
    assert returned.message.body == b"back"
    assert (returned.reply_code, returned.reply_text) == (312, "NO_ROUTE")


def test_a_publish_is_confirmed(client: TransportClient, transport: Transport) -> None:
    assert transport.capabilities.confirms
    client.channel.call(QueueDeclare("q"))
    assert client.publish("q") == 0
    client.channel.call(ConfirmSelect())
    first, second = client.publish("q"), client.publish("nowhere")
    assert (first, second) == (1, 2)
    assert client.channel.confirmed(second, timeout=TIMEOUT)
    assert len(client.returned) == 1
    assert client.channel.confirmed(first, timeout=TIMEOUT)


def test_a_publish_to_a_full_queue_is_nacked(client: TransportClient, transport: Transport) -> None:
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    if not transport.capabilities.length_limit:
        with pytest.raises(exceptions.NotSupported, match="x-max-length"):
            client.channel.call(QueueDeclare("q", arguments=full))
        return
    client.channel.call(QueueDeclare("q", arguments=full))
    client.channel.call(ConfirmSelect())
    first, second = client.publish("q"), client.publish("q")
    assert client.channel.confirmed(first, timeout=TIMEOUT)
    assert not client.channel.confirmed(second, timeout=TIMEOUT)


def test_deliveries_that_arrive_while_waiting_for_a_confirm_are_kept_in_order(
    client: TransportClient,
) -> None:
    client.channel.call(QueueDeclare("q"))
    client.channel.consume("q", client.deliveries.append)
    client.publish("q", b"1")
    client.channel.call(ConfirmSelect())
    assert client.channel.confirmed(client.publish("q", b"2"), timeout=TIMEOUT)
    assert client.deliveries == []
    assert client.received_exactly(b"1", b"2")


def test_a_transaction_publishes_and_settles_at_its_commit(
    client: TransportClient, transport: Transport
) -> None:
    client.channel.call(QueueDeclare("q"))
    if not transport.capabilities.transactions:
        with pytest.raises(exceptions.NotSupported, match="use publisher confirms"):
            client.channel.call(TxSelect())
        return
    client.channel.call(TxSelect())
    client.publish("q")
    client.channel.call(TxRollback())
    client.publish("q")
    assert client.channel.get("q") is None
    client.channel.call(TxCommit())
    assert client.channel.get("q") is not None


def test_closing_a_connection_deletes_its_exclusive_queues(
    client: TransportClient, other: TransportClient
) -> None:
    client.channel.call(QueueDeclare("mine", exclusive=True))
    with pytest.raises(exceptions.ResourceLocked):
        other.channel.get("mine")
    client.connection.close()
    client.connection.close()
    with pytest.raises(exceptions.NotFound):  # noqa: PT012 -- RabbitMQ deletes it a moment later
        while True:
            with suppress(exceptions.ResourceLocked):
                assert other.connection.channel(Listener(print, print)).get("mine"), "not locked"


def test_heartbeats_may_be_checked_at_any_time(client: TransportClient) -> None:
    client.connection.heartbeat_check()


def test_an_unknown_virtual_host_is_rejected(transport: Transport, address: Address) -> None:
    if not transport.capabilities.virtual_hosts:
        return  # every name is a valid namespace
    unknown = replace(address, virtual_host="x")
    with pytest.raises(exceptions.NotAllowed, match="vhost x not found"):
        transport.connect(unknown)
