"""Publishing: bodies, properties, confirms and returns."""

from __future__ import annotations

import zlib
from datetime import UTC, datetime, timedelta

import pytest

from minibroker_client import Queue
from minibroker_client.exceptions import (
    EncodeError,
    MessageNacked,
    MessageReturned,
    NotFound,
    NotSupported,
)

pytestmark = pytest.mark.also_on("redis", "postgresql", "nats")
FULL = {"x-max-length": 1, "x-overflow": "reject-publish"}


@pytest.fixture
def publish(channel):
    return channel.producer(routing_key="q")


def take(channel):
    return channel.get("q", no_ack=True)


@pytest.mark.semantics(129)
def test_the_body_is_serialized_according_to_its_type(channel, publish):
    for body, content_type in (
        ({"a": 1}, "application/json"),
        ("text", "text/plain"),
        (b"raw", "application/data"),
    ):
        publish(body)
        message = take(channel)
        assert (message.content_type, message.payload) == (content_type, body)
        assert message.properties == {"delivery_mode": 2, "priority": 0}


def test_the_serializer_can_be_set_per_message_or_per_producer(channel, publish):
    publish([1], serializer="msgpack")
    assert take(channel).content_type == "application/x-msgpack"
    packing = channel.producer(routing_key="q", serializer="msgpack")
    packing("text")
    message = take(channel)
    assert (message.content_type, message.payload) == ("application/x-msgpack", "text")
    packing(b"raw", serializer="raw")
    assert take(channel).body == b"raw"


def test_a_body_with_a_content_type_is_not_serialized(channel, publish):
    for body, encoding, sent in (
        (b"\xff", None, (b"\xff", "binary")),
        ("é", None, ("é".encode(), "utf-8")),
        ("é", "latin-1", (b"\xe9", "latin-1")),
        (bytearray(b"x"), None, (b"x", "binary")),
    ):
        publish(body, content_type="a/b", content_encoding=encoding)
        message = take(channel)
        assert (message.content_type, message.body, message.content_encoding) == ("a/b", *sent)


@pytest.mark.semantics(129)
def test_compression_adds_a_header_to_a_copy_of_the_headers(channel):
    headers = {"list": [1]}
    channel.producer(routing_key="q", compression="zlib")({"a": [1, 2]}, headers=headers)
    assert headers == {"list": [1]}
    headers["list"].append(2)
    message = take(channel)
    assert message.headers == {"list": [1], "compression": "application/x-gzip"}
    assert message.payload == {"a": [1, 2]}


def test_a_decompressed_message_can_be_published_again_with_its_headers(channel, publish):
    publish({"order": 7}, compression="zlib")
    first = take(channel)
    for body in (first.payload, first.body, first.body.decode(), zlib.compress(first.body)):
        content_type = None if body is first.payload else first.content_type
        publish(body, content_type=content_type, content_encoding="utf-8", headers=first.headers)
        message = take(channel)
        assert (message.payload, message.headers) == ({"order": 7}, first.headers)


@pytest.mark.core
def test_all_amqp_properties_can_be_set(channel, publish):
    when = datetime(2026, 11, 24, tzinfo=UTC)
    publish(
        b"x", delivery_mode="transient", priority=3, headers={"h": 1}, expiration=61.5,
        correlation_id="c", reply_to=Queue("r"), message_id="m", timestamp=int(when.timestamp()),
        type="t", user_id="guest", app_id="a", cluster_id="cl",
    )  # fmt: skip
    message = take(channel)
    assert message.headers == {"h": 1}
    assert message.properties == {
        "delivery_mode": 1, "priority": 3, "expiration": "61500", "correlation_id": "c",
        "reply_to": "r", "message_id": "m", "timestamp": when, "type": "t", "user_id": "guest",
        "app_id": "a", "cluster_id": "cl",
    }  # fmt: skip


def test_an_expiration_is_a_number_of_seconds_or_a_timedelta(channel, publish):
    publish(b"x", expiration=timedelta(minutes=1))
    assert take(channel).properties["expiration"] == "60000"
    for wrong in ("60000", float("inf"), [1]):
        with pytest.raises(TypeError, match="expected a number of seconds or a timedelta, got"):
            publish(b"x", expiration=wrong)


def test_unencodable_bodies_and_unknown_arguments_are_rejected(publish):
    with pytest.raises(EncodeError):
        publish({1, 2})
    with pytest.raises(TypeError, match="colour"):
        publish("x", colour="red")


@pytest.mark.sample(2)
@pytest.mark.core
def test_a_confirmed_message_is_in_its_queue(client, channel):
    channel.publish("", "q", b"x", {"delivery_mode": 2, "headers": {"a": 1}})
    message = channel.get("q")
    assert (message.body, message.headers, message._left) == (b"x", {"a": 1}, 0)
    client.call(message.ack)
    assert channel.get("q") is None


def test_a_message_arrives_without_confirms(connection, channel):
    unconfirmed = connection.channel(confirm=False)
    unconfirmed.publish("", "q", b"x")
    connection.run_until(lambda: take(unconfirmed))


def test_a_nack_is_raised_by_its_publish(endpoint, channel):
    if not endpoint.capabilities.length_limit:
        with pytest.raises(NotSupported):
            channel.declare_queue("other", arguments=FULL)
        return
    channel.declare_queue("other", arguments=FULL)
    channel.publish("", "other", b"1")
    with pytest.raises(MessageNacked, match="routing key 'other'") as caught:
        channel.publish("", "other", b"2")
    assert caught.value.delivery_tag == 2
    channel.publish("", "q", b"3")


@pytest.mark.core
@pytest.mark.needs("returns")
def test_a_return_is_raised_by_its_publish(channel):
    with pytest.raises(MessageReturned, match="nowhere") as caught:
        channel.publish("", "nowhere", b"1", mandatory=True)
    assert (caught.value.reply_code, caught.value.message.body) == (312, b"1")
    channel.publish("", "q", b"2", mandatory=True)


@pytest.mark.needs("returns")
@pytest.mark.parametrize("confirm", [False, True])
def test_a_return_goes_to_the_callback_instead(connection, confirm):
    channel, returned = connection.channel(confirm), []
    channel.on_return(returned.append)
    channel.publish("", "nowhere", b"1", mandatory=True)
    if not confirm:  # otherwise the callback has run before `publish` returns
        connection.run_until(lambda: returned)
    assert [error.routing_key for error in returned] == ["nowhere"]


def test_publishing_to_a_missing_exchange_raises(channel):
    with pytest.raises(NotFound, match="no exchange"):
        channel.publish("nowhere", "q", b"x")
