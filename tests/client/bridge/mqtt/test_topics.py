"""Conversion between routing keys and topics, and validation of topic filters."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker_client.bridge.mqtt.conversion import filter_of, key_of, topic_of

texts = st.text(
    st.characters(exclude_categories=["Cs", "Cc", "Cn"], exclude_characters="+#"), min_size=1
)
prefixes = st.sampled_from(["", "site/7", "a.b"])


def test_dots_and_slashes_are_swapped() -> None:
    assert topic_of("sensors.7.temp") == "sensors/7/temp"
    assert key_of("sensors/7/temp") == "sensors.7.temp"
    assert key_of("a/b.c/d") == "a.b/c.d"
    assert topic_of("a.b/c.d") == "a/b.c/d"


@given(texts, prefixes)
def test_a_topic_survives_a_round_trip(topic: str, prefix: str) -> None:
    below = f"{prefix}/{topic}" if prefix else topic
    assert topic_of(key_of(below, prefix), prefix) == below


@given(st.one_of(st.just(""), texts), prefixes)
def test_a_routing_key_survives_a_round_trip(key: str, prefix: str) -> None:
    if key or prefix:
        assert key_of(topic_of(key, prefix), prefix) == key


def test_a_topic_outside_the_prefix_is_converted_in_full() -> None:
    assert key_of("site/70/x", "site/7") == "site.70.x"
    assert key_of("site/7", "site/7") == ""


@pytest.mark.parametrize("key", ["", "c++", "a.#", "a\0b", "a\nb", "a\x7f", "\uffff", "x" * 65536])
def test_a_key_that_is_not_a_valid_topic_is_rejected(key: str) -> None:
    with pytest.raises(ValueError, match="an MQTT topic"):
        topic_of(key)


@pytest.mark.parametrize("queue", ["#", "+", "a/+/c", "a/#", "+/+/#", "$SYS/#", "a b/c.d"])
def test_a_filter_is_appended_to_the_prefix_unchanged(queue: str) -> None:
    assert filter_of(queue) == queue
    assert filter_of(queue, "site/7") == f"site/7/{queue}"


@pytest.mark.parametrize("queue", ["", "#/a", "a#", "a/+b", "a\0", "$share/group/a"])
def test_invalid_and_shared_filters_are_rejected(queue: str) -> None:
    with pytest.raises(ValueError, match="topic filter"):
        filter_of(queue)
