"""Nothing that an AMQP client publishes or declares can lock an MQTT client out."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from random import Random

import pytest

from minibroker import Properties
from minibroker.errors import AMQPError
from minibroker.server.mqtt import conversion
from minibroker.wire import mqtt
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.mqtt import MQTT5, Reason

from ...support.invariants import check_invariants
from ...support.unchecked import unchecked
from .mqtt_pair import Device

TEXTS = ["", "a", "a.b", "#", "a.+", "*", "a\0", "a\n", "\x1b[2J", "\uffff", "\ud800", "device"]
LONG_TEXTS = ["a" * 256, "é" * 40_000, "\n" * 30_000, "a" * 70_000]
ENCODED = [
    {"user": [("a\n", "\x01")], "content_type": "\x7f"},
    {"response_topic": "a/+"},
    {"content_type": "\n" * 30_000},
    {"topic_alias": 1, "subscription_id": [0]},
]
VALUES = [
    *TEXTS, *LONG_TEXTS, *map(mqtt.properties, ENCODED),
    None, True, False, -1, 0, 1, 1 << 28, 1 << 32, 1 << 62, -(1 << 63), 10**5000, 1.5, float("nan"),
    Decimal("1.5"), Decimal("sNaN"), datetime.min, datetime(2020, 1, 1, tzinfo=UTC),  # noqa: DTZ901 -- invalid on purpose
    FarTimestamp(1 << 60), b"", b"\xff", bytes(70_000), [], ["a", 1, [None]], {},
    {"a": 1}, object(),
]  # fmt: skip
HEADERS = [
    *sorted(conversion._HIDDEN),
    "x-death",
    "x-delivery-count",
    "a",
    "b\n",
    "c\0",
    "\ud800",
    7,
]
OPTIONS = ["id", "no-local", "qos", "retain-as-published", "retain-handling"]
QUEUES = [
    "mqtt-subscription-deviceqos0", "mqtt-subscription-deviceqos1", "mqtt-retained",
    "mqtt-will-device", "mqtt-retained-will-device",
]  # fmt: skip
DECLARATIONS = [
    {},
    {"durable": True},
    {"exclusive": True},
    {"durable": True, "exclusive": True, "arguments": {"x-queue-type": "classic"}},
    {"durable": True, "auto_delete": True},
    {"durable": True, "arguments": {"x-queue-type": "classic"}},
    {"durable": True, "arguments": {"x-queue-type": "quorum"}},
    {"durable": True, "arguments": {"x-queue-type": "stream"}},
    {"durable": True, "arguments": {"x-single-active-consumer": True}},
    {"durable": True, "arguments": {"x-max-priority": 3, "x-message-ttl": 1000}},
]


def any_properties(random):
    headers = {name: random.choice(VALUES) for name in random.sample(HEADERS, random.randint(0, 4))}
    return unchecked(
        content_type=random.choice([None, random.choice(VALUES)]),
        correlation_id=random.choice([None, random.choice(VALUES)]),
        expiration=random.choice([None, None, "0", "1", "315360000000"]),
        delivery_mode=random.choice([1, 2]),
        headers=headers,
    )


def interfere(channel, random):
    """Perform one random operation."""
    queue, key = random.choice(QUEUES), random.choice(TEXTS)
    options = {name: random.choice(VALUES) for name in random.sample(OPTIONS, 3)}
    arguments = {"x-mqtt-subscription-opts": random.choice([options, random.choice(VALUES)])}
    consumer = random.choice([{}, {"exclusive": True}, {"arguments": {"x-priority": 9}}])
    operations = [
        lambda: channel.publish("amq.topic", key, b"odd", any_properties(random)),
        lambda: channel.publish("", queue, b"odd", any_properties(random)),
        lambda: channel.declare_queue(queue, **random.choice(DECLARATIONS)),
        lambda: channel.bind_queue(queue, "amq.topic", key, arguments),
        lambda: channel.unbind_queue(queue, "amq.topic", "#"),
        lambda: channel.consume(queue, **consumer),
        lambda: channel.delete_queue(queue),
    ]
    with suppress(AMQPError, TypeError, ValueError):
        random.choices(operations, (6, 4, 3, 3, 1, 1, 1))[0]()


def receive_all(device, pending):
    """Check and ack all messages as a strict client would, and return their bodies."""
    bodies = []
    while pending := [*pending, *device.read()]:
        packet = pending.pop(0)
        if packet.kind != mqtt.PUBLISH:
            continue
        values = packet.values
        for topic in (packet.topic, values.get("response_topic", "a")):
            assert topic
            assert not {"+", "#"} & {*topic}
        texts = [packet.topic, values.get("content_type", ""), values.get("response_topic", "")]
        assert "".join([*texts, *map("".join, values.get("user", ()))]).isprintable()
        assert all(values.get("subscription_id", ()))
        assert "topic_alias" not in values
        bodies.append(packet.body)
        if packet.qos:
            pending += device.ack(packet)
    return bodies


@pytest.mark.sample(7)
@pytest.mark.integration
@pytest.mark.parametrize("seed", range(60))
def test_a_client_can_connect_and_receive_after_any_amqp_operations(make_broker, clock, seed):
    random, broker = Random(seed), make_broker()
    channel = broker.connect().channel()
    channel.qos(100)
    for _ in range(4):
        for _ in range(random.choice((3, 30))):
            interfere(channel, random)
        device = Device(broker, random.choice((4, MQTT5, MQTT5)))
        answer = device.connect(
            clean=random.random() < 0.2, session_expiry=100,
            will=("gone", b"bye", 1, True), will_values={"will_delay": 1},
        )  # fmt: skip
        assert answer.codes[1] == Reason.SUCCESS
        receive_all(device, device.early + device.subscribe("#", qos=random.randint(0, 1)))
        assert b"live" in receive_all(device, device.publish("state", b"live", retain=True))
        assert b"live" in receive_all(device, device.subscribe("state"))
        for _ in range(20):
            interfere(channel, random)
            receive_all(device, [])
        device.drop()
        clock.advance(f"{random.choice((1, 1500))}ms")
        check_invariants(broker)


@pytest.mark.parametrize("name", sorted(conversion._HIDDEN - {"CC", "BCC"}))
@pytest.mark.parametrize("queue", ["mqtt-subscription-deviceqos1", "mqtt-retained"])
def test_no_value_of_an_internal_header_ends_the_connection(make_broker, name, queue):
    broker = make_broker()
    device, channel = Device(broker, MQTT5), broker.connect().channel()
    device.connect(session_expiry=100)
    device.subscribe("a", options=8)
    device.publish("a", b"", 0, retain=True)
    for value in VALUES:
        properties = unchecked(delivery_mode=2, headers={conversion.TOPIC: "a", name: value})
        channel.publish("", queue, b"odd", properties)
        receive_all(device, device.subscribe("#"))
    assert b"next" in receive_all(device, device.publish("a", b"next"))


def test_an_exclusive_consumer_is_cancelled_and_the_session_keeps_its_messages(make_broker):
    broker = make_broker()
    device, channel = Device(broker), broker.connect().channel()
    device.connect(clean=False)
    device.subscribe("a")
    device.disconnect()
    for body in (b"taken", b"kept"):
        channel.publish("amq.topic", "a", body, Properties(delivery_mode=2))
    channel.qos(1)
    channel.consume("mqtt-subscription-deviceqos1", exclusive=True)
    device = Device(broker)
    device.connect(clean=False)
    assert ([each.body for each in device.early], channel.consumers) == ([b"kept"], {})


@pytest.mark.parametrize("clean", [False, True])
@pytest.mark.parametrize("exclusive", [False, True])
def test_taking_over_a_queue_requires_permissions(make_broker, clean, exclusive):
    broker, name = make_broker(), "mqtt-subscription-deviceqos1"
    broker.add_user("ada", password="secret")
    broker.set_permissions("ada", configure="^$", read="^$")
    broker.add_user("eve", password="secret")
    broker.set_permissions("eve")
    channel = broker.connect(user="eve").channel()
    channel.declare_queue(name, durable=True, exclusive=exclusive)
    channel.consume(name)
    answer = Device(broker, MQTT5).connect(clean=clean, user="ada", password="secret")
    assert answer.codes[1] == Reason.NOT_AUTHORIZED
    assert channel.consumers


def test_a_client_gets_one_disconnect_when_both_of_its_queues_are_deleted(make_broker):
    broker = make_broker()
    device = Device(broker, MQTT5)
    device.connect(session_expiry=100)
    for qos in (0, 1):
        device.subscribe(str(qos), qos=qos)
    for name in QUEUES[:2]:
        broker.connect().channel().delete_queue(name)
    assert [each.kind for each in device.read()] == [mqtt.DISCONNECT]


def test_a_client_identifier_with_a_line_break_has_its_own_session(make_broker):
    broker = make_broker()
    for name in ("a", "a\n"):
        device = Device(broker)
        assert device.connect(name, clean=False).codes == b"\0\0"
        assert device.subscribe("t")[0].codes == b"\1"
    assert len(broker.vhosts["/"].queues) == 2


def test_control_characters_in_a_topic_are_replaced_unless_the_client_uses_them(make_broker):
    broker = make_broker()
    for wanted, expected in (("#", "a\ufffdb"), ("a\tb", "a\tb")):
        device = Device(broker)
        device.connect()
        device.subscribe(wanted, qos=0)
        assert [each.topic for each in device.publish("a\tb", qos=0)] == [expected]
