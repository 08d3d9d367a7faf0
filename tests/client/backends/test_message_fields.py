from __future__ import annotations

import logging
from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.model.message import Message
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.properties import FIELDS, PLAIN, Properties
from minibroker_client.remote.fields import (
    foreign,
    message_from_fields,
    message_to_fields,
    parse_uint,
)

MOMENTS = st.datetimes(datetime(1970, 1, 2), datetime(9999, 12, 30), timezones=st.just(UTC)).map(  # noqa: DTZ001 -- the zone is added
    lambda moment: moment.replace(microsecond=0)
)
LEAVES = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text(max_size=8)
    | st.binary(max_size=8)
    | st.decimals(allow_nan=False, allow_infinity=False)
    | MOMENTS
)
NAMES = st.text(max_size=5)
HEADERS = st.dictionaries(
    NAMES,
    st.recursive(
        LEAVES,
        lambda inner: st.lists(inner, max_size=2) | st.dictionaries(NAMES, inner, max_size=2),
        max_leaves=4,
    ),
    min_size=1,
    max_size=3,
)
KINDS: dict[str, st.SearchStrategy[Any]] = {
    "headers": HEADERS,
    "delivery_mode": st.integers(0, 255),
    "priority": st.integers(0, 255),
    "timestamp": MOMENTS,
}
PROPERTIES = st.builds(
    Properties, **{name: st.none() | KINDS.get(name, st.text(max_size=8)) for name in FIELDS}
)


@given(PROPERTIES, st.text(max_size=8), st.text(max_size=8), st.binary(max_size=8))
def test_any_message_round_trips_through_its_fields(
    properties: Properties, exchange: str, routing_key: str, body: bytes
) -> None:
    texts = message_to_fields(Message(exchange, routing_key, properties, body))
    assert all(isinstance(value, str) for value in texts.values())
    found = message_from_fields(texts, body, "q")
    assert (found.exchange, found.routing_key, found.body) == (exchange, routing_key, body)
    assert found.properties == properties


def test_unset_properties_have_no_field_and_share_the_plain_record() -> None:
    texts = message_to_fields(Message("", "q", PLAIN, b""))
    assert texts == {"routing_key": "q"}
    assert message_from_fields(texts, b"", "q").properties is PLAIN


def test_a_timestamp_beyond_the_calendar_stays_a_number_of_seconds() -> None:
    far = FarTimestamp(1_700_000_000_000)
    texts = message_to_fields(Message("", "q", Properties(timestamp=far), b""))
    assert texts["timestamp"] == "1700000000000"
    found = message_from_fields(texts, b"", "q").properties.timestamp
    assert (type(found), found) == (FarTimestamp, far)


def test_a_message_without_fields_has_its_queue_as_routing_key() -> None:
    found = message_from_fields({}, b"body", "q")
    assert (found.exchange, found.routing_key, found.body) == ("", "q", b"body")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("priority", "high"),
        ("priority", "256"),
        ("delivery_mode", "-1"),
        ("timestamp", "yesterday"),
        ("headers", "[1]"),
        ("headers", "{"),
        ("headers", '{"a": {"__type__": "unknown", "__value__": 1}}'),
        ("headers", '{"a": {"__type__": "decimal", "__value__": "much"}}'),
        ("headers", '{"a": {"__type__": "uuid", "__value__": {"hex": 1}}}'),
        pytest.param("headers", "[" * 100_000, id="deep"),
    ],
)
def test_an_unreadable_foreign_field_is_skipped_with_a_warning(
    name: str, value: str, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING):
        found = message_from_fields({name: value, "type": "kept"}, b"body", "q")
    assert found.properties == Properties(type="kept")
    [record] = caplog.records
    assert f"queue 'q': ignoring a message's unreadable {name} {value!r}" in record.getMessage()


def test_a_foreign_message_has_the_queue_as_its_routing_key() -> None:
    found = foreign(b"text", "q", "text/plain", message_id="7")
    assert (found.exchange, found.routing_key, found.body) == ("", "q", b"text")
    assert found.properties == Properties(content_type="text/plain", message_id="7")


@pytest.mark.parametrize(
    "text", [None, "", "soon", "-1", "9" * 5000], ids=lambda text: str(text)[:4]
)
def test_an_invalid_time_or_count_parses_as_none(text: str | None) -> None:
    assert parse_uint(text) is None
