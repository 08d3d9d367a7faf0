"""Messages from MQTT to MQTT, and between MQTT and AMQP."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, Properties
from minibroker.common.unix_time import utc_datetime
from minibroker.model.flow_control import LOG_BEHIND
from minibroker.server.mqtt.conversion import to_mqtt
from minibroker.wire import mqtt
from minibroker.wire.fields import type_name
from minibroker.wire.mqtt import MQTT5, Reason

from ...support.counting import calls
from .mqtt_pair import Device

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker import ManualClock

VERSIONS = pytest.mark.parametrize("version", [4, MQTT5])


@VERSIONS
def test_a_message_is_delivered_with_the_lower_qos(
    make_broker: Callable[..., Broker], version: int
) -> None:
    broker = make_broker()
    sensor, reader = Device(broker, version), Device(broker, version)
    assert sensor.connect("sensor").codes == b"\0\0"
    reader.connect("reader")
    assert reader.subscribe("a/+/c", qos=2)[0].codes == b"\1"
    reader.subscribe("low/#", qos=0)
    sensor.publish("a/b/c", b"none", 0)
    assert [each.kind for each in sensor.publish("a/b/c", b"one", 1)] == [mqtt.PUBACK]
    sensor.publish("low/x", b"low", 1)
    packets = [(each.topic, each.body, each.qos) for each in reader.read()]
    assert packets == [("a/b/c", b"none", 0), ("a/b/c", b"one", 1), ("low/x", b"low", 0)]


def test_qos_2_from_older_clients_is_published_once(make_broker: Callable[..., Broker]) -> None:
    broker = make_broker()
    device = Device(broker)
    device.connect()
    device.subscribe("a", qos=0)
    contents = mqtt.text("a") + mqtt.number(7) + b"x"
    first = device.send(mqtt.PUBLISH, contents, 4)
    again = device.send(mqtt.PUBLISH, contents, 12)
    assert [each.kind for each in first + again] == [mqtt.PUBLISH, mqtt.PUBREC, mqtt.PUBREC]
    assert [each.kind for each in device.send(mqtt.PUBREL, mqtt.number(7), 2)] == [mqtt.PUBCOMP]


def test_a_rejected_qos_2_message_is_accepted_when_resent(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker()
    channel = broker.connect().channel()
    channel.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.bind_queue("q", "amq.topic", "a")
    channel.publish("", "q", b"in the way")
    device = Device(broker)
    device.connect()
    contents = mqtt.text("a") + mqtt.number(7) + b"x"
    assert device.send(mqtt.PUBLISH, contents, 4) == []
    channel.purge_queue("q")
    assert [each.kind for each in device.send(mqtt.PUBLISH, contents, 12)] == [mqtt.PUBREC]
    assert channel.purge_queue("q") == 1


@pytest.mark.parametrize(
    "properties",
    [
        Properties(headers={"x-correlation-id": bytes(70_000)}),
        Properties(headers={"x-reply-to-topic": "a" * 70_000}),
        Properties(headers={"x-reply-to-topic": "a\0", "b\0": "c"}, content_type="d\0"),
        Properties(headers={"x-mqtt-properties": b"\x09nonsense", "CC": ["b"]}),
        Properties(headers={"x-mqtt-properties": mqtt.properties({"topic_alias": 1})}),
    ],
    ids=["long bytes", "a long text", "null characters", "no properties", "no message's"],
)
def test_properties_that_mqtt_cannot_represent_are_omitted(
    make_broker: Callable[..., Broker], properties: Properties
) -> None:
    broker = make_broker()
    device = Device(broker, MQTT5)
    device.connect()
    device.subscribe("a")
    broker.connect().channel().publish("amq.topic", "a", b"x", properties)
    assert [(each.body, each.values) for each in device.read()] == [(b"x", {})]


def test_qos_2_closes_an_mqtt_5_connection(make_broker: Callable[..., Broker]) -> None:
    device = Device(make_broker(), MQTT5)
    assert device.connect().values["maximum_qos"] == 1
    (answer,) = device.publish("a", qos=2)
    assert (answer.kind, answer.codes[0]) == (mqtt.DISCONNECT, Reason.QOS_NOT_SUPPORTED)
    assert device.server.ending


def test_messages_go_to_amqp_and_back(make_broker: Callable[..., Broker]) -> None:
    broker = make_broker()
    device = Device(broker, MQTT5)
    device.connect()
    device.subscribe("replies/#")
    channel = broker.connect().channel()
    channel.declare_queue("jobs")
    channel.bind_queue("jobs", "amq.topic", "jobs.*")
    device.publish(
        "jobs/7", b"{}", content_type="application/json", user=[("unit", "C"), ("n", "1")],
        response_topic="replies/7", correlation_data=b"id", message_expiry=5,
    )  # fmt: skip
    got = channel.get("jobs", no_ack=True)
    assert got is not None
    message = got.entry.message
    assert (message.routing_key, message.body, message.persistent) == ("jobs.7", b"{}", True)
    properties = message.properties
    assert properties.headers == {"unit": "C", "n": "1", "x-reply-to-topic": "replies.7"}
    assert (properties.correlation_id, properties.expiration) == ("id", "5000")
    assert properties.content_type == "application/json"

    answer = Properties(headers={"ok": True, "table": {}}, correlation_id="id", delivery_mode=2)
    channel.publish("amq.topic", "replies.7", b"done", answer)
    (received,) = device.read()
    assert (received.topic, received.body, received.qos) == ("replies/7", b"done", 1)
    assert received.values == {"correlation_data": b"id", "user": [("ok", "true")]}


def test_a_subscriber_gets_the_remaining_expiry(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker()
    device = Device(broker, MQTT5)
    device.connect(session_expiry=100)
    device.subscribe("a")
    device.disconnect()
    sender = Device(broker, MQTT5)
    sender.connect("other")
    sender.publish("a", b"late", message_expiry=3)
    sender.publish("a", b"left", message_expiry=10)
    clock.advance("4s")
    device = Device(broker, MQTT5)
    assert device.connect(clean=False, session_expiry=100).codes == b"\1\0"
    assert [(each.body, each.values["message_expiry"]) for each in device.early] == [(b"left", 6)]


@pytest.mark.parametrize("retain", [False, True])
def test_puback_reports_no_matching_subscribers(make_broker, retain):
    device = Device(make_broker(), MQTT5)
    device.connect()
    assert device.publish("a", retain=retain)[0].codes == bytes((Reason.NO_MATCHING_SUBSCRIBERS,))
    device.subscribe("a")
    assert device.publish("a", retain=retain)[-1].codes == b""


def test_a_topic_alias_replaces_the_topic(make_broker: Callable[..., Broker]) -> None:
    device = Device(make_broker(), MQTT5)
    device.connect()
    device.subscribe("a", qos=0)
    device.publish("a", b"1", 0, topic_alias=3)
    device.publish("", b"2", 0, topic_alias=3)
    (answer,) = device.publish("a", topic_alias=17)
    assert answer.codes[0] == Reason.TOPIC_ALIAS_INVALID


def test_no_local_excludes_a_clients_own_messages(make_broker: Callable[..., Broker]) -> None:
    broker = make_broker()
    bridge, other = Device(broker, MQTT5), Device(broker, MQTT5)
    bridge.connect("bridge")
    other.connect("other")
    bridge.subscribe("#", options=4, subscription_id=[5])
    assert [each.kind for each in bridge.publish("a", b"own")] == [mqtt.PUBACK]
    other.publish("a", b"foreign")
    (received,) = bridge.read()
    assert (received.body, received.values) == (b"foreign", {"subscription_id": [5]})


def test_deliveries_respect_the_receive_maximum(make_broker: Callable[..., Broker]) -> None:
    broker = make_broker()
    reader, sender = Device(broker, MQTT5), Device(broker, MQTT5)
    reader.connect("reader", receive_maximum=2)
    reader.subscribe("a")
    sender.connect("sender")
    for number in range(5):
        sender.publish("a", b"%d" % number)
    first, second = reader.read()
    assert (first.body, second.body) == (b"0", b"1")
    assert [each.body for each in reader.ack(first)] == [b"2"]


def test_retained_messages_count_towards_the_receive_maximum(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker()
    reader, sender = Device(broker, MQTT5), Device(broker, MQTT5)
    reader.connect("reader", receive_maximum=2)
    sender.connect("sender")
    for number in range(3):
        sender.publish(f"a/{number}", b"kept", retain=True)
    _, *packets = reader.subscribe("a/#")
    for _ in range(3):
        sender.publish("a/new", b"new")
    sender.publish("a/new", b"none", 0)
    bodies = []
    while packets:
        assert len([each for each in packets if each.qos]) <= 2
        first, *packets = packets
        bodies.append(first.body)
        packets += reader.ack(first) if first.qos else []
    assert sorted(bodies) == [b"kept"] * 3 + [b"new"] * 3 + [b"none"]


def test_a_packet_may_be_split_anywhere(make_broker: Callable[..., Broker]) -> None:
    device = Device(make_broker())
    device.connect()
    device.subscribe("a", qos=0)
    packet = mqtt.packet(mqtt.PUBLISH, mqtt.text("a") + b"x" * 300)
    for byte in packet * 2:
        device.server.receive(bytes((byte,)))
    assert device.bodies() == [b"x" * 300] * 2


def test_a_retained_message_rejected_by_a_full_queue_is_reported_as_failed(make_broker):
    broker = make_broker()
    channel = broker.connect().channel()
    channel.declare_queue("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.bind_queue("q", "amq.topic", "a")
    device = Device(broker, MQTT5)
    device.connect()
    assert [each.codes for each in device.publish("a", retain=True)] == [b""]
    refused = bytes((Reason.IMPLEMENTATION_SPECIFIC,))
    assert [each.codes for each in device.publish("a", retain=True)] == [refused]


def test_own_messages_are_delivered_for_another_subscription_without_no_local(make_broker):
    device = Device(make_broker(), MQTT5)
    device.connect()
    device.subscribe("#", options=4, subscription_id=[5])
    device.subscribe("a")
    received = [each for each in device.publish("a", b"own") if each.kind == mqtt.PUBLISH]
    assert [(each.body, each.values) for each in received] == [(b"own", {})]


@pytest.mark.parametrize("topic", ["a/2*3", "a/*"])
def test_a_star_in_a_topic_is_a_character(make_broker, topic):
    device = Device(make_broker())
    device.connect()
    device.subscribe("a/#", qos=0)
    assert [each.topic for each in device.publish(topic, qos=0, retain=True)] == [topic]
    assert [each.topic for each in device.subscribe(topic, qos=0)[1:]] == [topic]


def test_the_longest_expiry_is_taken(make_broker):
    device = Device(make_broker(), MQTT5)
    device.connect()
    device.subscribe("a", qos=0)
    assert [each.body for each in device.publish("a", qos=0, message_expiry=0xFFFFFFFF)] == [b"x"]


@pytest.mark.parametrize(
    ("qos", "retain", "expected"),
    [(0, True, [b"old", b"new"]), (1, False, [b"old", b"new"]), (1, True, [b"new"])],
    ids=["sent at once", "waits for an ack", "replaced while it waits"],
)
def test_a_new_message_does_not_overtake_the_retained_one_of_its_topic(
    make_broker, qos, retain, expected
):
    broker = make_broker()
    reader, sender = Device(broker, MQTT5), Device(broker, MQTT5)
    reader.connect("reader", receive_maximum=1)
    sender.connect("sender")
    sender.publish("first", retain=True)
    sender.publish("state", b"old", retain=True)
    _, first = reader.subscribe("first")
    _, *packets = reader.subscribe("state", qos=qos)
    sender.publish("state", b"new", retain=retain)
    packets += reader.read() + reader.ack(first)
    packets += reader.ack(packets[-1])
    assert [each.body for each in packets] == expected


def test_a_client_that_is_blocked_again_is_woken_at_the_next_unblock(make_broker):
    broker = make_broker()
    device, gate = Device(broker), broker._model.flow_control
    device.connect()
    woken = []
    device.outlet.wake = lambda: woken.append(True)
    with broker._model.lock:
        gate.block(LOG_BEHIND, str)
        assert not device.publish("a")
        gate.unblock(LOG_BEHIND)
        gate.block(LOG_BEHIND, str)  # by another publisher, before this one resumes
        assert not device.read()
        woken.clear()
        gate.unblock(LOG_BEHIND)
    assert woken
    assert [each.kind for each in device.read()] == [mqtt.PUBACK]


@pytest.mark.parametrize(
    "values",
    [
        {"user": [("b", "1"), ("a", "2"), ("b", "3")]},
        {"user": [("n" * 300, "1"), ("a", "2")]},
        {"user": [("CC", "ada"), ("BCC", "eve")]},
        {"content_type": "text/ünknown"},
        {"content_type": "t" * 300},
        {"response_topic": "replies/v1.0"},
    ],
    ids=["order", "long name", "copies", "no ASCII", "long type", "dot"],
)
def test_properties_that_amqp_cannot_represent_are_preserved(make_broker, values):
    device = Device(make_broker(), MQTT5)
    device.connect()
    device.subscribe("a", qos=0)
    assert [each.values for each in device.publish("a", qos=0, retain=True, **values)] == [values]
    assert [each.values for each in device.subscribe("a")[1:]] == [values]


def test_timestamp_and_void_headers_become_strings(make_broker):
    broker = make_broker()
    device = Device(broker, MQTT5)
    device.connect()
    device.subscribe("a")
    headers = {"at": utc_datetime(7), "void": None}
    broker.connect().channel().publish("amq.topic", "a", b"x", Properties(headers=headers))
    assert [each.values for each in device.read()] == [{"user": [("at", "7"), ("void", "")]}]


def test_each_copy_of_a_message_serves_the_subscriptions_of_its_qos(make_broker):
    broker = make_broker()
    device, other = Device(broker, MQTT5), Device(broker, MQTT5)
    device.connect()
    other.connect("other")
    device.subscribe("a", qos=0, subscription_id=[5])
    device.subscribe("#", qos=1, options=4, subscription_id=[6])
    other.publish("a")
    assert sorted((each.qos, *each.values["subscription_id"]) for each in device.read()) == [
        (0, 5),
        (1, 6),
    ]
    assert [each.values for each in device.publish("a", qos=0)] == [{"subscription_id": [5]}]


@pytest.mark.parametrize("topic", ["a", "a/b", "a/", "/a", "a/b/c", "b/b", "a/*", "a/b/c/d"])
def test_a_message_has_the_identifiers_of_all_matching_subscriptions(make_broker, topic):
    filters = ["#", "+", "a", "a/#", "a/+", "+/+", "a/b", "+/b/#", "a/+/c", "a/b/c/#", "/+", "a/"]
    device = Device(make_broker(), MQTT5)
    device.connect()
    for number, each in enumerate(filters, 1):
        device.subscribe(each, qos=0, subscription_id=[number])
    (received,) = device.publish(topic, qos=0)
    found = [filters[number - 1] for number in sorted(received.values["subscription_id"])]
    patterns = [
        each.replace("+", "[^/]*").replace("/#", "(/.*)?").replace("#", ".*") for each in filters
    ]
    assert found == [
        each for each, it in zip(filters, patterns, strict=True) if re.fullmatch(it, topic)
    ]


@pytest.mark.parametrize("options", [0, 4])
def test_a_message_costs_the_same_however_many_subscriptions_have_options(make_broker, options):
    def cost(count):
        device = Device(make_broker(), MQTT5)
        device.connect()
        for number in range(count):
            device.subscribe(f"{number}/+", qos=0, options=options, subscription_id=[1])
        device.publish("0/a", qos=0)
        return len(calls(lambda: device.publish("0/a", qos=0)))

    assert cost(50) == cost(2)


def test_the_packet_size_is_limited_by_the_maximum_message_size(make_broker):
    assert Device(make_broker(), MQTT5).connect().values["maximum_packet_size"] == 16 << 20


@pytest.mark.parametrize("data", [b"\xff", b"a\0", b"a" * 300], ids=["bytes", "null", "long"])
def test_correlation_data_that_is_not_a_short_string_becomes_a_long_string(make_broker, data):
    broker = make_broker()
    channel = broker.connect().channel()
    channel.declare_queue("q")
    channel.bind_queue("q", "amq.topic", "a")
    device = Device(broker, MQTT5)
    device.connect()
    device.subscribe("a", qos=0)
    (received,) = device.publish("a", qos=0, correlation_data=data)
    assert received.values == {"correlation_data": data}
    assert type_name(channel.get("q").entry.message.headers["x-correlation-id"]) == "longstr"


SENT = {
    "content_type": "ü", "response_topic": "r/v1.0", "user": [("b", "1"), ("a", "2"), ("b", "3")],
}  # fmt: skip


def republish(broker, headers, **changes):
    """Return a message's MQTT properties after an AMQP client modifies and republishes it."""
    channel = broker.connect().channel()
    channel.declare_queue("q")
    channel.bind_queue("q", "amq.topic", "in")
    device = Device(broker, MQTT5)
    device.connect()
    device.subscribe("out")
    device.publish("in", **SENT)
    came = channel.get("q").entry.message.properties
    changed = came.replace(headers={**came.headers, **headers}, **changes)
    channel.publish("amq.topic", "out", b"x", changed)
    (received,) = device.read()
    return received.values


@pytest.mark.parametrize(
    ("headers", "changed"),
    [
        ({}, {}),
        ({"hop": "up"}, {"user": [*SENT["user"], ("hop", "up")]}),
        ({"a": "new"}, {"user": [("b", "1"), ("b", "3"), ("a", "new")]}),
        ({"x-reply-to-topic": "other"}, {"response_topic": "other"}),
    ],
)
def test_headers_changed_by_an_amqp_client_are_delivered_as_changed(make_broker, headers, changed):
    assert republish(make_broker(), headers) == SENT | changed


def test_a_content_type_set_by_an_amqp_client_is_delivered(make_broker):
    assert republish(make_broker(), {}, content_type="a/b") == SENT | {"content_type": "a/b"}


def test_a_truncated_mqtt_properties_header_is_ignored():
    whole = mqtt.properties(SENT)
    for size in range(len(whole)):
        assert to_mqtt(Properties(headers={"x-mqtt-properties": whole[:size]})) == {}


def test_topic_aliases_are_assigned_up_to_the_clients_maximum(make_broker):
    device = Device(make_broker(), MQTT5)
    device.connect(topic_alias_maximum=2)
    device.subscribe("#", qos=0)
    topics = ["a", "t/1", "t/2", "t/3", "t/1", "t/3"]
    received = [device.publish(topic, qos=0)[0] for topic in topics]
    assert [(each.topic, each.values.get("topic_alias")) for each in received] == [
        ("a", None), ("t/1", 1), ("t/2", 2), ("t/3", None), ("", 1), ("t/3", None),
    ]  # fmt: skip


@pytest.mark.parametrize(("size", "delivered"), [(32, True), (33, False)])
def test_a_packet_at_the_size_limit_does_not_assign_a_topic_alias(make_broker, size, delivered):
    device = Device(make_broker(), MQTT5)
    device.connect(topic_alias_maximum=2, maximum_packet_size=40)
    device.subscribe("#", qos=0)
    received = device.publish("t/1", bytes(size), qos=0)
    assert [(each.topic, each.values) for each in received] == [("t/1", {})] * delivered
    (small,) = device.publish("t/1", qos=0)
    assert (small.topic, small.values) == ("t/1", {"topic_alias": 1})


@pytest.mark.parametrize("qos", [0, 1])
def test_the_first_message_that_is_too_large_for_a_client_is_logged(make_broker, qos):
    device = Device(make_broker(), MQTT5)
    device.connect(maximum_packet_size=40)
    device.subscribe("#", qos=qos)
    for _ in range(2):
        device.publish("t/1", bytes(40), qos=qos)
    (fields,) = [fields for event, fields in device.outlet.events if event == "dropped"]
    assert "maximum packet size of 40" in fields["reason"]


def test_a_resumed_session_starts_without_topic_aliases(make_broker):
    broker, options = make_broker(), {"session_expiry": 100, "topic_alias_maximum": 1}
    first, second = Device(broker, MQTT5), Device(broker, MQTT5)
    first.connect(**options)
    first.subscribe("t/1")
    first.publish("t/1")
    first.publish("t/1")
    first.drop()
    second.connect(clean=False, **options)
    assert [each.topic for each in second.early + second.read()] == ["t/1", ""]
