"""Conversion and validation of the message properties that an application passes."""

from __future__ import annotations

import math
from collections.abc import Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from pathlib import Path, PurePosixPath
from typing import Any
from uuid import UUID

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from minibroker import Broker, Properties
from minibroker.wire.fields import FarTimestamp
from minibroker_client import Connection, Exchange, Queue
from minibroker_client.transport.property_records import (
    checked_record,
    local_record,
    make_record,
    with_message_properties,
)


def test_a_timestamp_may_be_seconds() -> None:
    when = datetime(2020, 1, 1, tzinfo=UTC)
    assert make_record({"timestamp": when.timestamp()}).timestamp == when
    assert make_record({"timestamp": when}).timestamp == when
    assert make_record({"timestamp": 1_600_000_000_000}).timestamp == FarTimestamp(
        1_600_000_000_000
    )


@pytest.mark.parametrize("seconds", [10**17, 1e17, 10**18, 2**64 - 1])
def test_a_timestamp_beyond_the_datetime_range_is_preserved(seconds: float) -> None:
    assert checked_record({"timestamp": seconds}).timestamp == FarTimestamp(seconds)


@pytest.mark.parametrize("seconds", [2**64, 1e30, -1, -(10**17), math.nan, math.inf])
def test_an_invalid_numeric_timestamp_is_rejected_by_name(seconds: float) -> None:
    record = make_record({"timestamp": seconds})
    assert record.timestamp is not None
    with pytest.raises((TypeError, ValueError), match="^property 'timestamp': .* is "):
        checked_record({"timestamp": seconds})


def test_an_unknown_name_is_rejected() -> None:
    with pytest.raises(TypeError, match="colour"):
        make_record({"colour": 1})


def test_a_value_that_amqp_cannot_encode_is_rejected_by_name() -> None:
    assert checked_record({"priority": 5}).encoded == b"\x08\x00\x05"
    with pytest.raises(ValueError, match="'priority'"):
        checked_record({"priority": 256})


class Colour(Enum):
    RED = "red"


class Level(IntEnum):
    HIGH = 5


IDENTIFIER = UUID(int=7)
TEXT = str(IDENTIFIER)


@pytest.fixture(scope="module")
def urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    with Broker() as broker, broker.listen() as server:
        yield [
            "memory://",
            f"file://{tmp_path_factory.mktemp('log')}",
            server.url,
            server.native_url,
        ]


@pytest.mark.integration
def test_values_with_an_obvious_amqp_form_are_converted_on_every_url(urls: list[str]) -> None:
    headers = {
        "id": IDENTIFIER, "in": {"list": [Colour.RED, (PurePosixPath("a/b"),)]}, "n": np.int64(3),
        "f": np.float64(0.5), "d": Decimal("1.5"),
    }  # fmt: skip
    for url in urls:
        with Connection(url) as connection:
            queue = Queue("obvious", channel=connection.channel())
            connection.Producer().publish(
                b"", routing_key="obvious", declare=[queue], headers=headers, priority=Level.HIGH,
                message_id=IDENTIFIER, correlation_id=Colour.RED, type=PurePosixPath("a/b"),
            )  # fmt: skip
            message = queue.get(no_ack=True)
        got = message.properties
        assert (got["message_id"], got["correlation_id"], got["type"]) == (TEXT, "red", "a/b"), url
        assert (got["priority"], type(got["message_id"])) == (5, str)
        assert message.headers == {
            "id": TEXT, "in": {"list": ["red", ["a/b"]]}, "n": 3, "f": 0.5, "d": Decimal("1.5"),
        }  # fmt: skip
    assert headers["id"] is IDENTIFIER  # the caller's dict is unchanged


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"priority": 256}, "property 'priority': 256 is not between 0 and 255"),
        ({"priority": 5.0}, "property 'priority': 5.0 is not an integer"),
        ({"correlation_id": "x" * 256}, "property 'correlation_id': .* is longer than 255 bytes"),
        ({"correlation_id": "ä" * 128}, "property 'correlation_id': .* is longer than 255 bytes"),
        ({"message_id": 42}, "property 'message_id': 42 is not a string"),
        ({"type": "\ud800"}, "property 'type': .* is not Unicode text"),
        ({"timestamp": datetime(2024, 1, 1)}, "property 'timestamp': .* has no time zone"),  # noqa: DTZ001 -- the invalid input
        ({"headers": {"on": date(2024, 1, 1)}}, "field 'on': .* of type date is not an AMQP field"),
        ({"headers": {"a": {"b": [{1}]}}}, "field 'a.b\\[0\\]': \\{1\\} of type set"),
        ({"headers": {"n": 1 << 63}}, "field 'n': 9223372036854775808 does not fit 64 bits"),
        ({"headers": {1: 2}}, "field name 1 in a table is not a string"),
    ],
)
def test_an_unencodable_value_is_rejected_on_every_url(
    urls: list[str], values: dict[str, Any], expected: str
) -> None:
    for url in urls:
        with Connection(url) as connection, pytest.raises((TypeError, ValueError), match=expected):
            connection.Producer().publish(b"", routing_key="nobody", **values)


@pytest.mark.integration
def test_arguments_are_converted_as_headers_are(urls: list[str]) -> None:
    for url in urls:
        with Connection(url) as connection:
            queue = Queue(
                "bound", Exchange("by-id", "headers"), binding_arguments={"id": IDENTIFIER},
                queue_arguments={"x-owner": Colour.RED}, consumer_arguments={"x-of": IDENTIFIER},
                channel=connection.channel(),
            )  # fmt: skip
            queue.declare()
            headers = {"id": IDENTIFIER}
            connection.Producer().publish(b"", exchange="by-id", routing_key="", headers=headers)
            with connection.Consumer(queue, callbacks=[lambda _, message: message.ack()]):
                connection.drain_events(timeout=100)
    odd = Queue("odd", consumer_arguments={"x-on": date(2024, 1, 1)})
    with (
        Connection("memory://") as connection,
        pytest.raises((TypeError, ValueError), match="field 'x-on': .* is not an AMQP field value"),
        connection.Consumer(odd, callbacks=[print]),
    ):
        pass


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.sampled_from(["a", "\ud800", 1 << 64, Path()]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["a", 1]), inner),
    max_leaves=6,
)
TIMES = st.none() | st.integers(-10, 1 << 40) | st.datetimes(timezones=st.sampled_from([None, UTC]))


@given(VALUES, TIMES)
@example({"a": [None, {"b": 1}], "c": {}}, 1_700_000_000)
def test_the_per_message_fast_path_matches_full_validation(value: Any, timestamp: Any) -> None:
    headers = {"value": value}
    record = with_message_properties(
        local_record({"type": "t"}), headers, "c", None, timestamp, "5"
    )
    if record is not None:
        values = {"headers": headers, "correlation_id": "c", "timestamp": timestamp}
        assert record == checked_record({"type": "t", "expiration": "5", **values})


@pytest.mark.parametrize("shared", [{}, {"user_id": "me"}, {"reply_to": "amq.rabbitmq.reply-to"}])
@pytest.mark.parametrize("own", [{}, {"expiration": "5"}, {"headers": {"CC": ["q"]}}])
def test_a_copy_for_one_message_equals_a_constructed_instance(shared, own):
    names = "headers", "correlation_id", "message_id", "timestamp", "expiration"
    shared = {"content_type": "a", "content_encoding": "b", "delivery_mode": 2, "priority": 1,
              "type": "c", "app_id": "d", "cluster_id": "e", **shared}  # fmt: skip
    own = {"correlation_id": "f", "message_id": "g", **own}
    expected = Properties(**shared, **own)
    expected.checked = True
    copy = with_message_properties(local_record(shared), *map(own.get, names))
    for slot in Properties.__slots__:
        assert getattr(copy, slot) == getattr(expected, slot), slot


def test_nested_headers_are_deep_copied() -> None:
    headers = {"limits": [None, {"soft": 1}], "stamps": {}}
    record = with_message_properties(local_record({}), headers, None, None, 0, None)
    headers["limits"][1]["soft"] = 2
    headers["stamps"]["late"] = True
    assert record.headers == {"limits": [None, {"soft": 1}], "stamps": {}}
