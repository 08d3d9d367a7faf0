"""The Kombu-compatible `Producer`."""

from __future__ import annotations

import pickle
from array import array
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker
from minibroker_client import Channel, Connection, Exchange, Message, Producer, Queue, producer
from minibroker_client.exceptions import (
    MessageNacked,
    MessageReturned,
    NotBoundError,
    NotFound,
    PublisherBlocked,
    RecoverableConnectionError,
)

from ..support.counting import calls

if TYPE_CHECKING:
    from minibroker import ManualClock

RAW: dict[str, Any] = {"content_type": "application/data", "content_encoding": "binary"}


@pytest.fixture
def queue(channel: Channel) -> Queue:
    queue = Queue("q", Exchange("e"), "k")(channel)
    queue.declare()
    return queue


def only_message(queue: Queue) -> Message:
    message, none = queue.get(no_ack=True), queue.get()
    assert message is not None
    assert none is None
    return message


def test_expiration_is_seconds(channel: Channel, queue: Queue, clock: ManualClock) -> None:
    Producer(channel, "e", "k").publish(b"x", expiration=0.25)
    clock.advance("249ms")
    assert queue.queue_declare(passive=True).message_count == 1
    clock.advance("1ms")
    assert queue.get() is None


@pytest.mark.semantics(129)
def test_bodies_can_be_compressed(channel: Channel, queue: Queue) -> None:
    publisher = Producer(channel, "e", "k")
    publisher.publish(b"x" * 100, compression="bzip2")
    assert only_message(queue).payload == b"x" * 100
    publisher.compression = "zlib"
    publisher.publish(b"x" * 100, **RAW)
    message = only_message(queue)
    assert publisher.compression == "zlib"
    assert message.headers == {"compression": "application/x-gzip"}
    assert message.payload == b"x" * 100


def test_the_exchange_is_declared_with_the_first_publish(channel: Channel) -> None:
    publisher = Producer(channel, Exchange("new"))
    publisher.publish(b"x", routing_key="k")
    channel.declare_exchange("new", durable=True)
    channel.delete_exchange("new")
    publisher.declare()
    channel.declare_exchange("new", passive=True)


def test_the_exchange_is_not_declared_without_auto_declare(channel: Channel) -> None:
    with pytest.raises(NotFound):
        Producer(channel, Exchange("new"), auto_declare=False).publish(b"x")


def test_an_auto_delete_exchange_is_declared_each_time(channel: Channel) -> None:
    publisher = Producer(channel, Exchange("new", auto_delete=True))
    publisher.publish(b"x", **RAW)
    channel.delete_exchange("new")
    publisher.publish(b"x", **RAW)
    channel.declare_exchange("new", passive=True)


def test_an_exchange_given_by_name_is_not_declared(channel: Channel) -> None:
    with pytest.raises(NotFound):
        Producer(channel, "new").publish(b"x")


def test_one_message_can_go_to_another_exchange(channel: Channel, queue: Queue) -> None:
    publisher = Producer(channel, routing_key="k")
    transient = Exchange("e", delivery_mode=1)
    publisher.publish(b"1", mandatory=False, **RAW)
    publisher.publish(b"2", exchange=transient, **RAW)
    message = only_message(queue)
    assert (message.body, message.properties["delivery_mode"]) == (b"2", 1)
    publisher.publish(b"3", exchange="e", **RAW)
    assert only_message(queue).properties["delivery_mode"] == 2
    publisher.publish(b"4", routing_key="q", **RAW)
    assert only_message(queue).delivery_info["exchange"] == ""


def test_another_default_exchange_takes_effect_at_once(channel: Channel, queue: Queue) -> None:
    publisher = Producer(channel, routing_key="k")
    publisher.publish(b"1", mandatory=False, **RAW)
    publisher.exchange = Exchange("e", delivery_mode=1)
    publisher.publish(b"2", **RAW)
    publisher.publish(b"3", **RAW)
    assert publisher.exchange.name == "e"
    assert [queue.get(no_ack=True).properties["delivery_mode"] for _ in range(2)] == [1, 1]


def test_entities_can_be_declared_before_the_message(channel: Channel) -> None:
    queue = Queue("new", Exchange("new"), "k")
    Producer(channel).publish(b"x", "k", exchange="new", declare=[queue])
    assert only_message(queue(channel)).body == b"x"


def test_immediate_is_rejected(channel: Channel) -> None:
    with pytest.raises(NotImplementedError, match="immediate"):
        Producer(channel).publish(b"x", immediate=True)


def test_a_returned_message_goes_to_on_return(connection: Connection) -> None:
    returns: list[tuple[Any, ...]] = []
    publisher = Producer(connection, on_return=lambda *args: returns.append(args))
    publisher.publish(b"x", "nowhere", mandatory=True, **RAW)
    publisher.publish(b"x", "nowhere", mandatory=True, **RAW)
    assert [(str(error)[:14], key) for error, _, key, _ in returns] == [
        ("(312) NO_ROUTE", "nowhere")
    ] * 2


def test_a_nack_is_raised_in_confirm_mode(broker: Broker) -> None:
    with Connection(broker, transport_options={"confirm_publish": True}) as connection:
        arguments = {"x-max-length": 1, "x-overflow": "reject-publish"}
        queue = Queue("q", queue_arguments=arguments)
        publisher = Producer(connection, routing_key="q")
        publisher.publish(b"1", declare=[queue], confirm_timeout=1)
        choices: tuple[dict[str, Any], ...] = ({}, RAW, {"confirm_timeout": 1})
        for options in choices:
            with pytest.raises(MessageNacked):
                publisher.publish(b"2", **options)
        with pytest.raises(MessageReturned):
            publisher.publish(b"3", "nowhere", mandatory=True, **RAW)


def test_a_channel_may_change_to_confirm_mode_at_any_time(connection: Connection) -> None:
    connection.transport_options["confirm_publish"] = False
    channel = connection.channel()
    publisher = Producer(channel, routing_key="q")
    channel.declare_queue("q", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    publisher.publish(b"1", **RAW)
    publisher.publish(b"2", **RAW)
    channel.confirm_select()
    with pytest.raises(MessageNacked):
        publisher.publish(b"3", **RAW)


def test_a_blocked_publisher_waits_until_its_timeout() -> None:
    with Broker(memory_limit=10) as broker, Connection(broker) as connection:
        publisher = Producer(connection, routing_key="q")
        publisher.publish(bytes(20), declare=[Queue("q")])
        choices: tuple[dict[str, Any], ...] = ({}, RAW)
        for options in choices:
            with pytest.raises(PublisherBlocked):
                publisher.publish(b"x", timeout=0, **options)


def test_retry_reconnects_after_a_connection_loss(connection: Connection) -> None:
    publisher = Producer(connection, Exchange("e"))
    revived: list[Channel] = []
    publisher.publish(b"1", **RAW)
    connection._engine.lifecycle.transport.close()  # without notifying the connection
    with pytest.raises(RecoverableConnectionError):
        publisher.publish(b"2", **RAW)
    publisher.publish(b"3", retry=True, retry_policy={"on_revive": revived.append}, **RAW)
    assert revived == [connection.default_channel]
    publisher.publish(b"4", **RAW)


def test_retrying_needs_a_connection() -> None:
    publisher = Producer(None)
    assert publisher.connection is None
    with pytest.raises(RecoverableConnectionError, match="no connection"):
        publisher.publish(b"x", retry=True)
    with pytest.raises(NotBoundError):
        publisher.publish(b"x")


def test_a_producer_exposes_its_connection(connection: Connection) -> None:
    assert Producer(connection).connection is connection
    assert Producer(connection.channel()).connection is connection
    assert Producer(connection).__connection__ is connection


def test_an_unpickled_producer_has_no_channel(channel: Channel) -> None:
    publisher = Producer(channel, Exchange("e"), "k", "msgpack", False, "zlib")
    copy = pickle.loads(pickle.dumps(publisher))
    assert (copy.exchange, copy.routing_key, copy.serializer) == (Exchange("e"), "k", "msgpack")
    assert (copy.auto_declare, copy.compression, copy.connection) == (False, "zlib", None)


def test_the_property_cache_is_bounded(
    channel: Channel, queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(producer, "PROPERTY_CACHE_SIZE", 2)
    publisher = Producer(channel, "e", "k")
    for number in range(5):
        publisher.publish(b"x", content_type=f"a/{number}", content_encoding="binary")
    assert len(publisher._property_cache) <= 2
    types = [message.content_type for _ in range(5) if (message := queue.get(no_ack=True))]
    assert types == [f"a/{number}" for number in range(5)]


def test_messages_with_cached_properties_have_their_own_headers_and_ids(
    channel: Channel, queue: Queue
) -> None:
    publisher = Producer(channel, "e", "k")
    common = {"reply_to": queue, "type": "request", "app_id": "shop"}
    headers = {"number": 0}
    for number in range(3):
        headers["number"] = number
        publisher.publish(b"x", headers=headers, correlation_id=str(number), **common)
    publisher.publish(b"x", headers={"when": [1, {"a": 2}]}, expiration=60, timestamp=1, **common)
    publisher.publish(b"x", **common)
    got = [message for _ in range(5) if (message := queue.get(no_ack=True))]
    assert [message.headers for message in got] == [
        {"number": 0}, {"number": 1}, {"number": 2}, {"when": [1, {"a": 2}]}, {},
    ]  # fmt: skip
    assert [message.properties.get("correlation_id") for message in got] == [
        "0", "1", "2", None, None,
    ]  # fmt: skip
    assert {message.properties["reply_to"] for message in got} == {queue.name}
    assert (got[3].properties["expiration"], got[3].properties["timestamp"]) == ("60000", 1)
    assert "expiration" not in got[4].properties


@pytest.mark.parametrize(
    "own", [{"headers": {"a": object()}}, {"correlation_id": "x" * 256}, {"message_id": 2.5}]
)
def test_values_invalid_in_amqp_are_detected_in_every_message(
    channel: Channel, queue: Queue, own: dict[str, Any]
) -> None:
    publisher = Producer(channel, "e", "k")
    publisher.publish(b"x", headers={"a": 1}, correlation_id="x", message_id="y")
    with pytest.raises((TypeError, ValueError)):
        publisher.publish(b"x", **own)
    assert only_message(queue).headers == {"a": 1}


def test_entities_are_declared_once_on_a_connection(channel: Channel) -> None:
    publisher = Producer(channel)
    assert publisher.maybe_declare(Exchange("e"))
    assert not publisher.maybe_declare(Exchange("e"))
    assert not publisher.maybe_declare(None)


def test_a_with_block_releases_the_producer(connection: Connection) -> None:
    with Producer(connection) as publisher:
        publisher.publish(b"x", mandatory=False)
    with pytest.raises(KeyError), Producer(connection):
        raise KeyError
    assert repr(publisher).startswith("<Producer: <Channel 1")


PUBLISH_OPTIONS: dict[str, dict[str, Any]] = {
    "plain": {},
    "retry": {"retry": True, "retry_policy": {"max_retries": 1}},
    "declare": {"declare": [Queue("q", Exchange("e"), "k")]},
}


@pytest.mark.parametrize("way", PUBLISH_OPTIONS)
@pytest.mark.parametrize(
    ("name", "value", "arrives"),
    [
        ("timestamp", 0, datetime(1970, 1, 1, tzinfo=UTC)),
        ("correlation_id", "", ""),
        ("message_id", "", ""),
        ("expiration", 60, "60000"),
        ("delivery_mode", "transient", 1),
    ],
)
def test_a_property_arrives_the_same_however_and_how_often_it_is_published(
    channel: Channel, queue: Queue, way: str, name: str, value: Any, arrives: Any
) -> None:
    publisher = Producer(channel, "e", "k")
    for _ in range(3):
        publisher.publish(b"x", **{name: value}, **PUBLISH_OPTIONS[way])
        assert only_message(queue).properties[name] == arrives


@pytest.mark.parametrize("way", PUBLISH_OPTIONS)
def test_a_body_with_a_content_type_has_to_be_bytes_or_text(
    channel: Channel, queue: Queue, way: str
) -> None:
    publisher = Producer(channel, "e", "k")
    for _ in range(2):
        with pytest.raises(TypeError, match="int"):
            publisher.publish(5, **RAW, **PUBLISH_OPTIONS[way])
        for body in (array("B", b"ab"), [97, 98]):
            publisher.publish(body, **RAW, **PUBLISH_OPTIONS[way])
            assert only_message(queue).body == b"ab"


def test_reply_to_is_the_name_that_a_queue_gets_when_the_publish_declares_it(
    channel: Channel, queue: Queue
) -> None:
    publisher = Producer(channel, "e", "k")
    for _ in range(2):
        answers = Queue("", exclusive=True)
        publisher.publish(b"x", reply_to=answers, declare=[answers])
        assert only_message(queue).properties["reply_to"] == answers.name != ""


def test_a_subclass_may_have_a_compression(channel: Channel, queue: Queue) -> None:
    class Compressing(Producer):
        compression = "zlib"

    Compressing(channel, "e", "k").publish(b"x")
    assert only_message(queue).headers == {"compression": "application/x-gzip"}


def test_a_changed_retry_policy_applies_to_the_next_publish(channel: Channel, queue: Queue) -> None:
    publisher, policy = Producer(channel, "e", "k"), {"max_retries": 1}
    publisher.publish(b"x", retry=True, retry_policy=policy)
    policy["max_retries"] = -1
    with pytest.raises(ValueError, match="max_retries must be .* got -1"):
        publisher.publish(b"x", retry=True, retry_policy=policy)


def test_repeated_publishes_reuse_declarations_policy_and_properties(
    channel: Channel, queue: Queue
) -> None:
    publisher = Producer(channel, "e", "k")

    def publish() -> None:
        publisher.publish(b"x", **PUBLISH_OPTIONS["retry"], **PUBLISH_OPTIONS["declare"])

    publish()
    again = {"Entity.bind", "RetryPolicy.__post_init__", "Properties.__init__"}
    assert not again & {*calls(publish)}
