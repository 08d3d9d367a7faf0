"""Pipelined publisher confirms with `confirm_window` and `Producer.batch`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker_client import Connection, Queue
from minibroker_client.exceptions import MessageNacked, MessageReturned
from minibroker_client.transport import TRANSPORT_ALIASES, get_transport_cls

if TYPE_CHECKING:
    from collections.abc import Iterator

    from minibroker import Broker


@pytest.fixture(params=["memory", "amqp", "minibroker"])
def windowed(request: pytest.FixtureRequest, broker: Broker) -> Iterator[Connection]:
    """Yield a connection whose channels allow four unconfirmed publishes."""
    options = {"confirm_publish": True, "confirm_window": 4}
    if request.param == "memory":
        with Connection(broker, transport_options=options) as connection:
            yield connection
        return
    with broker.listen() as server:
        url = server.url if request.param == "amqp" else server.native_url
        with Connection(url, transport_options=options) as connection:
            yield connection


def test_the_window_limits_unconfirmed_messages(windowed: Connection) -> None:
    channel = windowed.default_channel
    channel.declare_queue("q")
    for _ in range(20):
        channel.publish("", "q", b"x")
        assert channel._usable_transport.unconfirmed < 4
    windowed.wait_for_confirms(timeout=20)
    assert channel._usable_transport.unconfirmed == 0
    assert channel.declare_queue("q", passive=True).message_count == 20


def test_a_nack_is_raised_by_a_later_call(windowed: Connection) -> None:
    channel = windowed.default_channel
    channel.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.publish("", "q", b"1")
    channel.publish("", "q", b"2")
    with pytest.raises(MessageNacked, match="rejected 1 messages"):
        channel.wait_for_confirms(timeout=20)
    channel.wait_for_confirms(timeout=20)


def test_a_returned_message_is_raised_by_a_later_call(windowed: Connection) -> None:
    channel = windowed.default_channel
    channel.publish("", "nowhere", b"x", mandatory=True)
    with pytest.raises(MessageReturned, match="nowhere"):
        channel.wait_for_confirms(timeout=20)


def test_publish_with_confirm_timeout_waits_despite_the_window(
    windowed: Connection,
) -> None:
    channel = windowed.default_channel
    channel.declare_queue("q")
    channel.publish("", "q", b"x", confirm_timeout=20)
    assert channel._usable_transport.unconfirmed == 0
    reported: list[Any] = []
    channel.events["basic_return"].add(lambda *what: reported.append(what))
    channel.publish("", "nowhere", b"x", mandatory=True, confirm_timeout=20)
    assert reported[0][2] == "nowhere"


def test_without_confirms_there_is_nothing_to_wait_for(broker: Broker) -> None:
    with Connection(broker) as connection:
        connection.default_channel.declare_queue("q")
        connection.default_channel.publish("", "q", b"x")
        connection.wait_for_confirms()


def test_a_batch_without_confirms_publishes_normally(connection: Connection) -> None:
    producer = connection.Producer()
    with producer.batch():
        producer.publish(1, routing_key="q", declare=[Queue("q")])
    assert Queue("q")(connection).queue_declare(passive=True).message_count == 1
    assert not producer.supports_batch_publish
    with pytest.raises(ValueError, match="max_size must be at least 1, got 0"):
        producer.batch(0)


def test_a_channel_makes_producers_and_consumers(connection: Connection) -> None:
    with connection.channel() as channel:
        seen = []
        channel.Producer(routing_key="q").publish(1, declare=[Queue("q")])
        with channel.Consumer([Queue("q")], callbacks=[lambda body, _: seen.append(body)]):
            connection.drain_events(timeout=1)
        assert seen == [1]


def test_a_transport_class_is_found_by_each_of_its_names() -> None:
    kind = get_transport_cls("pyamqp")
    assert kind is get_transport_cls() is Connection("amqp://h").get_transport_cls()
    assert (kind.driver_type, get_transport_cls("memory").driver_type) == ("amqp", "memory")
    assert "redis" in TRANSPORT_ALIASES
    with pytest.raises(ValueError, match="no transport for URL scheme 'kafka'"):
        get_transport_cls("kafka")


@pytest.mark.parametrize("one_channel", [True, False])
def test_publish_waits_for_confirms_again_after_overlapping_batches(
    broker: Broker, one_channel: bool
) -> None:
    with Connection(broker, transport_options={"confirm_publish": True}) as connection:
        one = connection.Producer()
        other = connection.Producer(None if one_channel else connection.channel())
        batches = [one.batch().__enter__(), other.batch().__enter__()]  # simulates two threads
        for batch in batches:
            batch.__exit__(None)
        for producer in (one, other, connection.Producer(connection.channel())):
            with pytest.raises(MessageReturned):
                producer.publish(1, routing_key="nobody", mandatory=True)
