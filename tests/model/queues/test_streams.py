"""Streams: non-destructive reading from any offset."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import InternalError, NotImplementedByBroker, PreconditionFailed
from minibroker.events import Cancelled, Confirmed
from minibroker.model.queues import Entry
from minibroker.wire.properties import Properties

from ..helpers import delivered
from .streams import consume, declare, publish, retained

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import Broker, ManualClock
    from minibroker.core.local import LocalConnection
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import FieldValue

START = datetime(2026, 1, 1, tzinfo=UTC)
"""The initial time of a `ManualClock`."""


# -- offsets


@pytest.mark.parametrize(
    ("offset", "expected"),
    [
        ("first", ["a", "b", "c", "new"]),
        ("last", ["c", "new"]),
        ("next", ["new"]),
        (None, ["new"]),
        (0, ["a", "b", "c", "new"]),
        (2, ["c", "new"]),
        (3, ["new"]),
        (-5, ["a", "b", "c", "new"]),
        (4, []),
    ],
)
@pytest.mark.semantics(140)
def test_reading_starts_at_the_offset_and_continues_with_new_messages(
    connection: LocalConnection, channel: Channel, offset: FieldValue, expected: list[str]
) -> None:
    declare(channel)
    publish(channel, "a", "b", "c")
    consume(channel, offset)
    publish(channel, "new")
    assert delivered(connection) == expected


def test_a_consumer_waits_for_a_future_offset(
    connection: LocalConnection, channel: Channel
) -> None:
    # Observed on RabbitMQ 3.10.8.
    declare(channel)
    consume(channel, 2)
    publish(channel, "a", "b", "c", "d")
    assert delivered(connection) == ["c", "d"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ({"x-stream-filter": "red"}, ["r", "r2"]),
        ({"x-stream-filter": ["red", "blue"]}, ["r", "b", "r2"]),
        ({"x-stream-filter": "red", "x-stream-match-unfiltered": True}, ["r", "-", "r2"]),
        ({"x-stream-match-unfiltered": True}, ["r", "b", "-"]),
    ],
)
@pytest.mark.semantics(145)
def test_a_consumer_can_filter_by_value(
    connection: LocalConnection,
    channel: Channel,
    arguments: dict[str, FieldValue],
    expected: list[str],
) -> None:
    declare(channel)
    for body, value in [("r", "red"), ("b", "blue"), ("-", None), ("r2", "red")]:
        headers = None if value is None else {"x-stream-filter-value": value}
        channel.publish("", "s", body.encode(), Properties(headers=headers))
    channel.qos(3)  # filtered-out messages use no credit
    channel.consume("s", arguments={"x-stream-offset": "first", **arguments})
    assert delivered(connection) == expected


def test_other_clients_are_served_while_a_filter_skips_many_messages(
    broker: Broker, clock: ManualClock, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    channel.vhost.work_batch_size = 10
    publish(channel, *map(str, range(25)))
    channel.qos(1)
    channel.consume("s", tag="t", arguments={"x-stream-offset": "first", "x-stream-filter": "red"})
    stream = channel.vhost.queues["s"]
    assert stream.positions == {channel.consumers["t"]: 10}
    clock.advance(1)
    assert stream.positions == {channel.consumers["t"]: 25}


@pytest.mark.parametrize("offset", ["first", "last", "next", 0, START])
def test_an_empty_stream_is_read_from_its_beginning(
    connection: LocalConnection, channel: Channel, offset: FieldValue
) -> None:
    declare(channel)
    consume(channel, offset)
    publish(channel, "a")
    assert delivered(connection) == ["a"]


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [(0, ["a", "b", "c"]), (1, ["b", "c"]), (10, ["b", "c"]), (11, ["c"]), (20, ["c"]), (21, [])],
)
@pytest.mark.semantics(140)
def test_a_timestamp_means_the_first_message_published_then_or_later(
    clock: ManualClock,
    connection: LocalConnection,
    channel: Channel,
    seconds: int,
    expected: list[str],
) -> None:
    declare(channel)
    for body in ("a", "b", "c"):
        publish(channel, body)
        clock.advance("10s")
    consume(channel, START.replace(second=seconds))
    assert delivered(connection) == expected


def test_a_timestamp_before_the_first_message_means_the_first_and_a_later_one_the_next(
    connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "a")
    consume(channel, datetime(2020, 1, 1, tzinfo=UTC), tag="early")
    assert delivered(connection) == ["a"]
    channel.cancel("early")
    consume(channel, datetime(2030, 1, 1, tzinfo=UTC))
    publish(channel, "b")
    assert delivered(connection) == ["b"]


@pytest.mark.parametrize(("age", "expected"), [("25s", ["a", "b", "c"]), ("15s", ["c"])])
@pytest.mark.semantics(140)
def test_an_age_selects_messages_published_since_then(
    clock: ManualClock,
    connection: LocalConnection,
    channel: Channel,
    age: str,
    expected: list[str],
) -> None:
    declare(channel)
    for body in ("a", "b", "c"):
        publish(channel, body)
        clock.advance("8s")
    consume(channel, age)
    assert delivered(connection) == expected


@pytest.mark.parametrize(
    ("offset", "error"),
    [
        ("1X", PreconditionFailed),
        ("foo", InternalError),
        (1.5, InternalError),
        (True, InternalError),
        ([1], InternalError),
    ],
)
def test_any_other_offset_is_rejected(
    channel: Channel, offset: FieldValue, error: type[Exception]
) -> None:
    """RabbitMQ 3.10 fails on an offset without a number, which closes the connection."""
    declare(channel)
    with pytest.raises(error, match="x-stream-offset.* queue 's'"):
        consume(channel, offset)


@pytest.mark.semantics(141)
def test_the_last_chunk_is_the_messages_of_one_transaction(
    connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "a", "b")
    consume(channel, "last", tag="alone")
    assert delivered(connection) == ["b"]
    channel.cancel("alone")
    other = connection.channel()
    other.tx_select()
    publish(other, "c", "d")
    other.tx_commit()
    consume(channel, "last", tag="together")
    assert delivered(connection) == ["c", "d"]
    channel.cancel("together")
    publish(channel, "e")
    consume(channel, "last", tag="again")
    assert delivered(connection) == ["e"]


@pytest.mark.semantics(140)
def test_each_delivery_has_its_offset_in_addition_to_the_published_headers(
    connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "a")
    properties = Properties(headers={"mine": 1, "x-stream-offset": 77}, expiration="1")
    channel.publish("", "s", b"b", properties)
    consume(channel)
    headers = [
        item.message.headers for item in connection.delivery_queue if isinstance(item, Entry)
    ]
    assert headers == [{"x-stream-offset": 0}, {"mine": 1, "x-stream-offset": 1}]


# -- reading removes nothing


@pytest.mark.semantics(140)
def test_every_reader_gets_every_message(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "a", "b")
    other = broker.connect()
    consume(channel)
    consume(other.channel())
    publish(channel, "c")
    assert delivered(connection) == delivered(other) == ["a", "b", "c"]


def test_two_consumers_of_one_channel_read_independently(
    connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "a", "b")
    consume(channel, "first", tag="all")
    consume(channel, "last", tag="some")
    read = [
        (item.consumer.tag, item.message.body)
        for item in connection.delivery_queue
        if isinstance(item, Entry) and item.consumer is not None
    ]
    assert read == [("all", b"a"), ("all", b"b"), ("some", b"b")]


def test_acked_messages_stay_and_are_read_again_by_the_next_reader(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "a", "b")
    tag = consume(channel)
    channel.ack(0, multiple=True)
    channel.cancel(tag)
    assert retained(broker) == ["a", "b"]
    assert channel.declare_queue("s", passive=True).message_count == 2


def test_prefetch_limits_unacked_deliveries_and_acks_give_credit(
    connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    publish(channel, "a", "b", "c", "d", "e")
    consume(channel, prefetch=2)
    assert delivered(connection) == ["a", "b"]
    channel.ack(1)
    assert delivered(connection) == ["c"]
    channel.ack(3, multiple=True)
    assert delivered(connection) == ["d", "e"]
    publish(channel, "f")
    assert delivered(connection) == []


def test_a_slow_reader_does_not_hold_up_a_fast_one(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    other = broker.connect()
    consume(channel, prefetch=1)
    consume(other.channel())
    publish(channel, "a", "b", "c")
    assert (delivered(connection), delivered(other)) == (["a"], ["a", "b", "c"])


@pytest.mark.parametrize("how", ["nack", "reject", "nack requeue", "reject requeue"])
@pytest.mark.parametrize("profile", ["rabbitmq-4.2", "rabbitmq-4.3"])
@pytest.mark.semantics(144)
def test_from_4_0_on_a_rejection_only_gives_credit(
    make_broker: Callable[..., Broker], profile: str, how: str
) -> None:
    broker = make_broker(profile=profile)
    connection = broker.connect()
    channel = connection.channel()
    declare(channel)
    publish(channel, "a", "b")
    consume(channel, prefetch=1)
    assert delivered(connection) == ["a"]
    verb, _, requeue = how.partition(" ")
    getattr(channel, verb)(1, requeue=bool(requeue))
    assert delivered(connection) == ["b"]
    assert retained(broker) == ["a", "b"]


@pytest.mark.parametrize("how", ["nack", "reject"])
@pytest.mark.semantics(144)
def test_in_3_10_a_rejection_raises_and_the_delivery_stays_unacked(
    make_broker: Callable[..., Broker], how: str
) -> None:
    connection = make_broker(profile="rabbitmq-3.10").connect()
    channel = connection.channel()
    declare(channel)
    publish(channel, "a", "b")
    consume(channel, prefetch=1)
    message = "basic.nack and basic.reject not supported by stream queues queue 's' in vhost '/'"
    with pytest.raises(NotImplementedByBroker, match=message):
        getattr(channel, how)(1)
    channel.ack(1)
    assert delivered(connection) == ["a", "b"]


@pytest.mark.parametrize("end", ["recover", "close"])
def test_nothing_is_requeued_when_a_channel_recovers_or_closes(
    broker: Broker, connection: LocalConnection, channel: Channel, end: str
) -> None:
    declare(channel)
    publish(channel, "a", "b")
    consume(channel)
    assert delivered(connection) == ["a", "b"]
    getattr(channel, end)()
    assert delivered(connection) == []
    assert retained(broker) == ["a", "b"]


def test_a_cancelled_reader_gets_nothing_more(
    connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    tag = consume(channel)
    channel.cancel(tag)
    publish(channel, "a")
    assert delivered(connection) == []


def test_confirms_and_bindings_work_as_for_any_queue(
    broker: Broker, connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    channel.bind_queue("s", "amq.topic", "a.*")
    channel.confirm_select()
    channel.publish("amq.topic", "a.b", b"m")
    assert [item.ok for item in connection.delivery_queue if isinstance(item, Confirmed)] == [True]
    assert retained(broker) == ["m"]


def test_consumers_are_cancelled_when_the_stream_is_deleted(
    connection: LocalConnection, channel: Channel
) -> None:
    declare(channel)
    consume(channel, tag="c")
    publish(channel, "a")
    assert channel.delete_queue("s", if_unused=True, if_empty=True) == 0
    event = connection.delivery_queue[-1]
    assert isinstance(event, Cancelled)
    assert event.consumer_tag == "c"
