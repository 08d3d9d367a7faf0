"""The MQTT codec: packets round-trip, and truncated ones are errors."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker.wire import mqtt
from minibroker.wire.mqtt import MQTTError, Reader, Reason

TEXT = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=9)
LONG = st.integers(0, 2**32 - 1)
VALUES = st.fixed_dictionaries(
    {},
    optional={
        "payload_format": st.integers(0, 1),
        "message_expiry": LONG,
        "content_type": TEXT,
        "correlation_data": st.binary(max_size=9),
        "subscription_id": st.lists(st.integers(0, 268_435_455), min_size=1, max_size=3),
        "topic_alias": st.integers(0, 0xFFFF),
        "user": st.lists(st.tuples(TEXT, TEXT), min_size=1, max_size=3),
    },
)


@given(VALUES, TEXT, st.binary(max_size=300), st.integers(0, 0xFFFF))
def test_a_message_is_read_as_it_was_written(
    values: dict[str, object], topic: str, body: bytes, identifier: int
) -> None:
    data = mqtt.publish(topic.encode(), body, identifier, mqtt.properties(values))
    bounds = mqtt.split(data, 0, len(data))
    assert bounds is not None
    assert bounds[1] == len(data)
    reader = Reader(data, *bounds)
    assert reader.text() == topic
    assert (reader.number() if identifier else 0) == identifier
    assert reader.properties() == values
    assert reader.rest() == body


@given(VALUES.filter(bool), st.data())
def test_truncated_properties_are_an_error(values: dict[str, object], data: st.DataObject) -> None:
    written = mqtt.properties(values)
    end = data.draw(st.integers(0, len(written) - 1))
    with pytest.raises(MQTTError) as raised:
        Reader(written, 0, end).properties()
    assert raised.value.reason is Reason.MALFORMED_PACKET


@pytest.mark.parametrize("size", [0, 127, 128, 16_383, 16_384, 2_097_151, 2_097_152])
def test_a_length_takes_as_many_bytes_as_it_needs(size: int) -> None:
    data = mqtt.packet(mqtt.PUBLISH, bytes(size))
    bounds = mqtt.split(data, 0, size)
    assert bounds is not None
    assert bounds == (len(data) - size, len(data))
    assert all(mqtt.split(data[:end], 0, size) is None for end in range(bounds[0]))
    if size:
        with pytest.raises(MQTTError):
            mqtt.split(data, 0, size - 1)
