"""Conversion of AMQP properties to MQTT 5 and back."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.wire.properties import HOPS_HEADER, Properties
from minibroker_client.bridge.mqtt.conversion import (
    CORRELATION,
    RETAINED,
    is_retained,
    to_amqp,
    to_mqtt,
)

texts = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"))


def round_trip(values: Properties, prefix: str = "") -> Properties:
    return to_amqp(to_mqtt(values, prefix), True, False, prefix)


def test_all_properties_survive_a_round_trip() -> None:
    values = Properties(
        content_type="text/plain", content_encoding="utf-8",
        headers={"a": "b", HOPS_HEADER: ["up"]},
        delivery_mode=2, priority=7, correlation_id="c", reply_to="replies.me",
        expiration="60000", message_id="m", timestamp=datetime(2026, 1, 2, tzinfo=UTC),
        type="t", app_id="app",
    )  # fmt: skip
    assert round_trip(values, "site") == values
    assert to_mqtt(values, "site")["response_topic"] == "site/replies/me"


@given(st.dictionaries(texts, texts), texts, texts)
def test_string_headers_and_ids_survive_a_round_trip(
    headers: dict[str, str], message_id: str, correlation_id: str
) -> None:
    named = {f"x-{name}": text for name, text in headers.items()}
    named.pop(RETAINED, None)
    values = round_trip(
        Properties(headers=named, message_id=message_id, correlation_id=correlation_id)
    )
    assert values.headers == (named or None)
    assert (values.message_id, values.correlation_id) == (message_id, correlation_id)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (1, "1"),
        (1.5, "1.5"),
        (True, "true"),
        (False, "false"),
        (None, ""),
        (b"\xff", "/w=="),
        (datetime(2026, 1, 2, tzinfo=UTC), "2026-01-02T00:00:00+00:00"),
        ({"a": [1]}, '{"a": [1]}'),
        ([[1], 2], "[[1], 2]"),
        ([], "[]"),
        ([1, "b"], ["1", "b"]),
        (["alone"], "alone"),
    ],
)
def test_other_headers_arrive_as_strings(value: Any, text: Any) -> None:
    assert round_trip(Properties(headers={"h": value})).headers == {"h": text}


def test_the_names_of_links_stay_a_list() -> None:
    assert round_trip(Properties(headers={HOPS_HEADER: ["up"]})).headers == {HOPS_HEADER: ["up"]}
    assert round_trip(Properties(headers={HOPS_HEADER: ["a", "b"]})).headers == {
        HOPS_HEADER: ["a", "b"]
    }
    three = {"user": [("x", "1"), ("x", "2"), ("x", "3")]}
    assert to_amqp(three, True, False).headers == {"x": ["1", "2", "3"]}


def test_an_expiration_is_rounded_up_to_seconds() -> None:
    assert to_mqtt(Properties(expiration="1"))["message_expiry"] == 1
    assert to_mqtt(Properties(expiration="0"))["message_expiry"] == 0
    assert to_mqtt(Properties(expiration=str(10**15)))["message_expiry"] == 2**32 - 1


def test_binary_correlation_data_becomes_a_bytes_header() -> None:
    values = to_amqp({"correlation_data": b"\xff"}, True, False)
    assert (values.correlation_id, values.headers) == (None, {CORRELATION: b"\xff"})
    assert to_mqtt(values)["correlation_data"] == b"\xff"


def test_the_retain_flag_becomes_a_header_that_is_not_sent_as_a_user_property() -> None:
    values = to_amqp({}, True, True)
    assert values.headers == {RETAINED: True}
    assert is_retained(values)
    assert not is_retained(Properties(headers={RETAINED: False}))
    assert not is_retained(Properties())
    assert "user" not in to_mqtt(Properties(headers={RETAINED: True}))


def test_the_qos_determines_the_delivery_mode() -> None:
    assert [to_amqp({}, bool(qos), False).delivery_mode for qos in (0, 1)] == [1, 2]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("amqp-priority", "high"),
        ("amqp-priority", "256"),
        ("amqp-timestamp", "9" * 30),
        ("amqp-delivery-mode", "²"),
        pytest.param("amqp-priority", "9" * 5000, id="more digits than Python converts"),
        ("surrogate", r'"\ud800\n"'),
    ],
)
def test_an_invalid_property_value_stays_a_header(name: str, text: str) -> None:
    values = to_amqp({"user": [(name, text)]}, True, False)
    assert values == Properties(headers={name: text}, delivery_mode=2)


@pytest.mark.parametrize(
    "values",
    [
        Properties(message_id="a\0b"),
        Properties(headers={"a\0": "b"}),
        Properties(content_type="x" * 65536),
        Properties(content_type="x\n"),
        Properties(reply_to="a.#"),
        Properties(expiration="soon"),
        Properties(expiration="-5000"),
        Properties(headers={"x-mqtt-correlation-data": bytes(65536)}),
    ],
)
def test_values_that_mqtt_cannot_represent_are_rejected(values: Properties) -> None:
    with pytest.raises(ValueError, match=r"MQTT|invalid literal"):
        to_mqtt(values)


def test_a_string_with_unsafe_characters_is_encoded_as_json() -> None:
    converted = to_mqtt(Properties(headers={"trace": "one\ntwo", "plain": "ü"}, message_id="a\tb"))
    assert converted["user"] == [
        ("amqp-message-id", r'"a\tb"'), ("trace", r'"one\ntwo"'), ("plain", "ü"),
    ]  # fmt: skip
    for text in (r'"one\ntwo"', r'"\"one\\ntwo\""', '"x"', '"'):  # text that resembles JSON
        user = to_mqtt(Properties(headers={"x": text}))["user"]
        assert to_amqp({"user": user}, True, False).headers == {"x": text}


def test_a_header_of_an_unsupported_type_is_rejected() -> None:
    with pytest.raises(TypeError, match="cannot be converted to MQTT"):
        to_mqtt(Properties(headers={"x": object()}))


def test_a_message_expiry_is_capped_at_the_longest_that_amqp_accepts() -> None:
    assert to_amqp({"message_expiry": 2**32 - 1}, True, False).expiration == "315360000000"
