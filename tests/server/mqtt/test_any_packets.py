"""Arbitrary MQTT input gets a reply or closes the connection, and never crashes the broker."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from minibroker import Broker, ManualClock
from minibroker.wire import mqtt
from minibroker.wire.mqtt import MQTT5

from ...support.invariants import check_invariants
from .mqtt_pair import Device

TEXTS = st.sampled_from(["", "a", "a/b", "a.b", "*", "+", "#", "a/#", "é" * 127, "a" * 256])
NAMES = st.sampled_from(["CC", "BCC", "x-death", "x-mqtt-due", "x-mqtt-topic", "x-delay", "a"])
NUMBERS = st.sampled_from([0, 1, 17, 0xFFFF])
VALUES = st.fixed_dictionaries(
    {},
    optional={
        "message_expiry": NUMBERS | st.just(0xFFFFFFFF),
        "content_type": TEXTS,
        "response_topic": TEXTS,
        "correlation_data": st.binary(max_size=2),
        "topic_alias": NUMBERS,
        "subscription_id": st.lists(NUMBERS, max_size=1),
        "user": st.lists(st.tuples(NAMES, TEXTS), max_size=3),
    },
).map(mqtt.properties)


@st.composite
def packets(draw: st.DrawFn, is_5: bool) -> bytes:
    """Generate a well-formed packet with arbitrary contents."""
    kind = draw(st.sampled_from([mqtt.PUBLISH, mqtt.SUBSCRIBE, mqtt.UNSUBSCRIBE, mqtt.PUBACK]))
    number, text = mqtt.number(draw(NUMBERS)), mqtt.text(draw(TEXTS))
    more, flags = draw(VALUES) if is_5 else b"", draw(st.integers(0, 5))
    if kind == mqtt.PUBLISH:
        return mqtt.packet(kind, text + (number if flags > 1 else b"") + more + b"x", flags)
    options = bytes((draw(st.integers(0, 63)),)) if kind == mqtt.SUBSCRIBE else b""
    return mqtt.packet(kind, number + more + text + options, 2)


@given(st.sampled_from([4, MQTT5]), st.data())
@settings(deadline=None, max_examples=40)
def test_arbitrary_packets_are_answered_or_rejected(version: int, data: st.DataObject) -> None:
    with Broker(clock=ManualClock()) as broker:
        sender, reader = Device(broker, version), Device(broker, MQTT5)
        sender.connect("sender")
        reader.connect("reader")
        reader.subscribe("#", options=8)
        for packet in data.draw(st.lists(packets(version == MQTT5), max_size=5)):
            sender.server.receive(packet)
            sender.read()
        reader.bodies()
        reader.subscribe("+")
        sender.drop()
        assert not reader.server.ending
        check_invariants(broker)
