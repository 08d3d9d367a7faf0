"""Converting messages and tables between py-amqp's types and the broker's."""

from __future__ import annotations

from datetime import UTC, datetime
from decimal import Decimal
from importlib import import_module
from typing import Any

import pytest

from minibroker import Message, Properties
from minibroker.kombu.conversions import (
    encode_body,
    to_amqp_message,
    to_broker_properties,
    to_broker_table,
)
from minibroker.wire.fields import FarTimestamp

amqp: Any = import_module("amqp")

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def to_py_amqp(record: Properties, body: bytes = b"", auto_decode: bool = True) -> Any:
    return to_amqp_message(Message("", "q", record, body), auto_decode)


def test_all_properties_round_trip() -> None:
    given = {
        "content_type": "text/plain",
        "content_encoding": "utf-8",
        "application_headers": {"a": [1, {"b": None}], "price": Decimal("1.5")},
        "delivery_mode": 2,
        "priority": 3,
        "correlation_id": "c",
        "reply_to": "r",
        "expiration": "1000",
        "message_id": "m",
        "timestamp": 1_767_268_800,
        "type": "t",
        "user_id": "guest",
        "app_id": "app",
        "cluster_id": "east",
    }
    assert to_py_amqp(to_broker_properties(given)).properties == given


def test_unknown_and_none_properties_are_omitted() -> None:
    record = to_broker_properties({"own": 1, "priority": None})
    assert record.as_dict() == {}
    assert to_py_amqp(record).properties == {}


def test_values_arrive_with_py_amqps_types() -> None:
    headers = {
        "naive": NOON.replace(tzinfo=None),
        "aware": NOON,
        "tuple": (1, (2,)),
        "text": "é".encode(),
        "bytes": b"\xff",
    }
    assert to_py_amqp(to_broker_properties({"application_headers": headers})).headers == {
        "naive": NOON.replace(tzinfo=None),
        "aware": NOON.replace(tzinfo=None),
        "tuple": [1, [2]],
        "text": "é",
        "bytes": b"\xff",
    }


@pytest.mark.parametrize("number", [1_767_268_800_000, 1_767_268_800_000_000_000])
def test_a_timestamp_beyond_all_dates_stays_a_number(number: int) -> None:
    record = to_broker_properties({"timestamp": number})
    assert isinstance(record.timestamp, FarTimestamp)
    assert to_py_amqp(record).properties == {"timestamp": number}
    far = Properties(headers={"when": FarTimestamp(1 << 41)})
    assert to_py_amqp(far).headers == {"when": 1 << 41}


def test_nothing_is_shared_between_publisher_and_consumers() -> None:
    given = {"deep": {"list": [1]}}
    record = to_broker_properties({"application_headers": given})
    given["deep"]["list"].append(2)
    first = to_py_amqp(record).headers
    first["deep"]["list"].append(3)
    assert to_py_amqp(record).headers == {"deep": {"list": [1]}}


@pytest.mark.parametrize(
    ("properties", "names"),
    [
        ({"application_headers": {"a": {1}}}, "'a'.*set"),
        ({"application_headers": {"a": 1 << 70}}, "'a'.*64 bits"),
        ({"correlation_id": 7}, "correlation_id"),
        ({"priority": 256}, "priority"),
        ({"timestamp": "noon"}, "timestamp"),
    ],
)
def test_unencodable_value_is_rejected_as_in_py_amqp(
    properties: dict[str, Any], names: str
) -> None:
    with pytest.raises(amqp.exceptions.FrameSyntaxError, match=names):
        to_broker_properties(properties)


def test_string_body_is_encoded_and_sets_the_content_encoding() -> None:
    plain = amqp.Message("é")
    assert encode_body(plain) == "é".encode()
    assert plain.properties["content_encoding"] == "utf-8"
    assert encode_body(amqp.Message("é", content_encoding="latin-1")) == b"\xe9"
    assert encode_body(amqp.Message(bytearray(b"b"))) == b"b"


def test_body_is_decoded_according_to_its_content_encoding() -> None:
    record = Properties(content_encoding="utf-8")
    assert to_py_amqp(record, b"\xc3\xa9").body == "é"
    assert to_py_amqp(record, b"\xff").body == b"\xff"
    assert to_py_amqp(record, b"x", auto_decode=False).body == b"x"
    assert to_py_amqp(Properties(content_encoding="binary"), b"x").body == b"x"
    assert to_py_amqp(Properties(), b"x").body == b"x"


def test_missing_table_becomes_an_empty_table() -> None:
    assert to_broker_table(None) == {}
    assert to_broker_table({}) == {}
