"""Asynchronous channel events: returns, nacks, consumer cancellation and channel closure."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker_client import Channel, Connection, Message
from minibroker_client.channel import maybe_channel
from minibroker_client.exceptions import MessageNacked, MessageReturned

if TYPE_CHECKING:
    from minibroker_client.transport.base import Delivery

FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}


def test_amqp_methods_are_available_under_short_names(channel: Channel) -> None:
    channel.declare_exchange("e", "fanout")
    channel.declare_queue("q")
    channel.bind_queue("q", "e")
    channel.publish("e", "", b"1")
    channel.tx_select()
    message = channel.get("q")
    assert message is not None
    channel.nack(message.delivery_tag or 0, requeue=True)
    channel.tx_commit()
    channel.recover()
    channel.tx_rollback()
    channel.qos(5)
    assert channel.delete_queue("q") == 1
    channel.unbind_exchange("e", "amq.fanout")


def test_consume_passes_deliveries_to_the_callback(
    connection: Connection, channel: Channel
) -> None:
    channel.declare_queue("q")
    deliveries: list[Delivery] = []
    tag = channel.consume("q", deliveries.append)
    channel.publish("", "q", b"1", {"app_id": "me"})
    connection.drain_events(timeout=0)
    assert deliveries[0].message.properties.app_id == "me"
    channel.ack(deliveries[0].tag)
    channel.cancel(tag)


def test_a_returned_message_goes_to_the_callbacks(connection: Connection, channel: Channel) -> None:
    returns: list[tuple[Exception, str, str, Message]] = []
    channel.events["basic_return"].add(lambda *args: returns.append(args))
    properties = {"content_type": "application/json", "headers": {"a": 1}, "app_id": "me"}
    channel.publish("", "nowhere", b"[1]", properties, mandatory=True)
    [(error, exchange, routing_key, message)] = returns
    assert isinstance(error, MessageReturned)
    assert (error.reply_code, exchange, routing_key) == (312, "", "nowhere")
    assert (message.payload, message.headers, message.properties) == (
        [1],
        {"a": 1},
        {"app_id": "me"},
    )
    assert message.delivery_info == {"exchange": "", "routing_key": "nowhere"}


def test_without_confirms_an_unhandled_return_is_raised_by_drain_events(
    connection: Connection,
) -> None:
    connection.transport_options["confirm_publish"] = False
    channel = connection.channel()
    channel.publish("", "nowhere", b"1", mandatory=True)
    with pytest.raises(MessageReturned, match="nowhere") as caught:
        connection.drain_events(timeout=0)
    assert isinstance(caught.value.message, Message)
    assert not channel.closed


def test_all_channels_of_a_connection_can_be_in_confirm_mode(connection: Connection) -> None:
    connection.transport_options["confirm_publish"] = True
    channel = connection.channel()
    assert channel._lifecycle.confirming
    channel.declare_queue("q", arguments=FULL)
    with pytest.raises(MessageNacked):
        channel.publish("", "q", b"1", confirm_timeout=1)


def test_a_channel_without_a_pool_closes_when_it_is_released(channel: Channel) -> None:
    channel.release()
    assert channel.closed


def test_channels_are_numbered_on_their_connection(connection: Connection) -> None:
    one, two = connection.channel(), connection.channel()
    assert (one.channel_id, two.channel_id) == (1, 2)
    assert one.connection is connection
    assert one.connection.client is connection
    assert repr(one).startswith("<Channel 1 of <Connection: memory://")


def test_a_connection_can_be_used_in_place_of_its_default_channel(connection: Connection) -> None:
    channel = connection.channel()
    assert maybe_channel(channel) is channel
    assert maybe_channel(connection) is connection.default_channel
