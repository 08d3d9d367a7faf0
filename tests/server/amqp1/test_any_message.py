"""A message with any properties reaches the consumers of every other protocol."""

from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from random import Random

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.errors import PreconditionFailed
from minibroker.wire.amqp import decode_properties, spec
from minibroker.wire.amqp1.frames import frame
from minibroker.wire.amqp1.records import (
    Detach,
    Header,
    MessageProperties,
    Modified,
    Rejected,
    Transfer,
)
from minibroker.wire.amqp1.sections import ANNOTATIONS, APPLICATION, DATA, VALUE, read, section
from minibroker.wire.amqp1.values import Array, Symbol
from minibroker.wire.fields import FarTimestamp
from minibroker.wire.typed_values import Byte, Float, RawLongString

from ...support.invariants import check_invariants
from ...support.unchecked import unchecked
from .. import pair
from ..mqtt.mqtt_pair import Device
from .amqp1_pair import Client, condition
from .conversations import DEATH
from .test_any_values import ODD_VALUES

NAMES = [
    *("plain", "é", "", "CC", "timestamp_in_ms", "x-é", "x-cc", "x-basic-type", "x-exchange"),
    *("x-routing-key", "x-death", "x-opt-deaths", "x-first-death-queue", "x-last-death-reason"),
    *("x-delivery-count", "x-acquired-count", "x-stream-offset", "x-stream-filter-value"),
    *("x-message-id", "x-correlation-id", "x-opt-rabbitmq-received-time", "x-reply-to-topic"),
    *("x-mqtt-due", "x-mqtt-properties", "x-mqtt-retain", "x-mqtt-topic", "x-mqtt-payload-format"),
]
TEXTS = ["", "é", "\0", "amqp-1.0", "urn:uuid:" + "é" * 9, "urn:uuid:" + "_" * 36, "a" * 255]
TIMES = [datetime.max.replace(tzinfo=UTC), FarTimestamp((1 << 64) - 1)]
FIELD_VALUES = [
    *(*TEXTS, *TIMES, None, True, -1, (1 << 63) - 1, Byte(-1), Float("inf"), float("nan")),
    *(Decimal("1.5"), b"\xff", RawLongString(b"\xff"), "a" * 5000, [], [[None]], {}, {"é": {}}),
]
ROW = {"queue": "a", "reason": "expired", "exchange": "", "routing-keys": ["a"], "count": 1}
ROUNDS = 50
BODIES = [
    b"",
    b"\x00",
    b"\x00\x53\x77\xd0",
    section(VALUE, 1),
    Header().encoded() + section(VALUE, 1),
]


def some(random, names, values):
    return {random.choice(names): random.choice(values) for _ in range(random.randrange(4))}


def publish_0_9_1(broker, random):
    """Publish any properties that 0-9-1 can encode, which covers the HTTP API too."""
    headers = some(random, NAMES, FIELD_VALUES)
    if random.random() < 0.3:
        headers["x-death"] = [
            ROW | some(random, [*ROW, "time", "original-expiration"], FIELD_VALUES)
        ]
    texts = ["content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type"]
    properties = Properties(
        headers=headers,
        delivery_mode=2,
        priority=random.choice((None, 255)),
        timestamp=random.choice((None, *TIMES)),
        expiration=random.choice((None, "+0315360000000")),
        **{"type": random.choice((None, "amqp-1.0")), **some(random, texts, TEXTS)},
    )
    with suppress(PreconditionFailed):
        broker.connect().channel().publish("amq.topic", "a", random.choice(BODIES), properties)


def publish_mqtt(broker, random):
    device = Device(broker, 5)
    device.connect("publisher")
    texts = [each for each in TEXTS if each != "\0"]
    values = some(random, ["content_type", "response_topic"], texts[1:])
    user = list(some(random, NAMES, texts).items())
    device.publish("a", random.choice(BODIES), user=user, correlation_data=b"\xff", **values)
    device.drop()


def publish_1_0(broker, random):
    values = ODD_VALUES
    annotations = some(random, [Symbol(each) for each in NAMES[6:]], values)
    if random.random() < 0.3:
        death = DEATH | some(random, [*DEATH, Symbol("first-time")], values)
        annotations[Symbol("x-opt-deaths")] = Array([death])
    properties = [None] * len(MessageProperties.layout)
    for position, value in some(random, range(len(properties)), values).items():
        properties[position] = value
    message = (
        Header(True).encoded()
        + section(ANNOTATIONS, annotations)
        + section(MessageProperties.code, properties)
        + section(APPLICATION, some(random, NAMES, values))
        + random.choice((section(DATA, b"1"), section(VALUE, random.choice(values))))
    )
    client = Client(broker).login()
    client.sender("/exchanges/amq.topic/a")
    client.send(frame(0, Transfer(0, 0, b"t", 0, True).encoded() + message))
    client.server.lost()


def receive_1_0(broker, queue, outcome):
    client = Client(broker).login()
    client.receiver(f"/queues/{queue}", credit=1)
    (message,) = client.bodies()
    read(message)
    client.settle(0, outcome)
    client.send_records(Detach(1, closed=True))
    assert client.expect(Detach).error is None
    client.server.lost()


@pytest.mark.integration
@pytest.mark.parametrize("publish", [publish_0_9_1, publish_mqtt, publish_1_0])
@pytest.mark.parametrize("logged", [False, True], ids=["memory", "data directory"])
def test_every_accepted_message_reaches_every_protocol(tmp_path, publish, logged):
    random, accepted = Random(f"{publish.__name__} {logged}"), 0
    options = {"data": tmp_path, "fsync": "never"} if logged else {}
    with Broker(clock=ManualClock(), **options) as broker:
        channel = broker.connect().channel()
        for name, target in (("jobs", "dead"), ("dead", "q"), ("q", "none")):
            arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target}
            channel.declare_queue(
                name, durable=True, arguments=arguments | {"x-queue-type": "quorum"}
            )
        channel.bind_queue("jobs", "amq.topic", "a")
        device, old = Device(broker, 5), pair.Client(broker).open(1)
        device.connect()
        device.subscribe("a")
        for _ in range(ROUNDS):
            publish(broker, random)
            if not channel.declare_queue("jobs", passive=True).message_count:
                continue
            accepted += 1
            over_mqtt = device.bodies()
            added = some(random, [Symbol(each) for each in NAMES[6:]], ODD_VALUES[:-3])
            receive_1_0(broker, "jobs", Modified(True, False, added))
            receive_1_0(broker, "jobs", Rejected())
            receive_1_0(broker, "dead", Rejected())
            (received,) = old.send(1, spec.BasicGet("q", no_ack=True))
            assert isinstance(received.method, spec.BasicGetOk)
            headers = decode_properties(received.header)[0].headers
            assert over_mqtt or "x-mqtt-due" in headers  # this header can make it expire
        check_invariants(broker)
    assert accepted > ROUNDS // 5


def test_a_body_that_only_claims_to_be_encoded_is_delivered_as_data(client, channel):
    properties = Properties(type="amqp-1.0")
    bodies = [section(VALUE, "abc"), b"12345678", Header().encoded() + section(VALUE, None)]
    for body in bodies:
        channel.publish("", "q", body, properties)
    client.receiver("/queues/q")
    messages = [read(each) for each in client.bodies()]
    assert [each.body for each in messages] == bodies
    assert [each.is_data for each in messages] == [False, True, True]


def test_a_message_too_large_for_one_link_remains_for_the_others(client, channel):
    channel.publish("", "q", bytes(1000))
    client.receiver("/queues/q", max_message_size=100)
    assert condition(client.expect(Detach).error) == "amqp:link:message-size-exceeded"
    client.receiver("/queues/q", 2)
    assert len(client.bodies()) == 1


def nested_in_itself():
    value = []
    value.append(value)
    return value


@pytest.mark.parametrize("value", [object(), 1 << 70, "\ud800", nested_in_itself()], ids=type)
def test_a_header_that_no_protocol_can_encode_does_not_block_the_queue(client, channel, value):
    channel.publish("", "q", b"1", unchecked(headers={"x-a": value}))
    channel.publish("", "q", b"2")
    client.receiver("/queues/q", credit=1)
    client.read()
    assert [read(each).body for each in client.bodies()] == [b"2"]
    assert "dropped" in dict(client.outlet.events)


def test_a_header_that_only_amqp_1_0_can_encode_survives_a_modified_outcome(client, channel):
    channel.declare_queue("jobs", durable=True, arguments={"x-queue-type": "quorum"})
    channel.publish("", "jobs", b"1", unchecked(headers={"large": 1 << 63}))
    client.receiver("/queues/jobs")
    client.settle(0, Modified(message_annotations={Symbol("x-a"): 1}))
    assert len(client.bodies()) == 2
