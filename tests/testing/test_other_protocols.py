"""The test kit's features with AMQP 1.0, MQTT and STOMP clients."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest

from minibroker.testing import NotSettled, TestBroker
from minibroker.wire import mqtt
from minibroker.wire.amqp1.frames import AMQP1_HEADER, SASL, SASL_HEADER, frame
from minibroker.wire.amqp1.records import (
    Accepted,
    Attach,
    Begin,
    Close,
    Disposition,
    Header,
    MessageProperties,
    Open,
    Rejected,
    SaslInit,
    Source,
    Target,
    Transfer,
    record_of,
)
from minibroker.wire.amqp1.sections import DATA, section
from minibroker.wire.mqtt import MQTT5, Reason

from ..server.amqp1.amqp1_pair import Client
from ..server.mqtt.mqtt_pair import Device
from ..server.stomp.stomp_pair import Stomp, encode, summary

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

TOPIC, KEY = "sensors/7/temp", "sensors.7.temp"
SESSION = "mqtt-subscription-displayqos1"


@pytest.fixture
def broker() -> Iterator[TestBroker]:
    with TestBroker() as broker:
        broker.connect().channel().declare_queue("jobs", durable=True)
        yield broker


@pytest.fixture
def amqp(broker: TestBroker) -> Client:
    """Return a client that publishes to `jobs` and consumes from it one message at a time."""
    client = Client(broker).login()
    client.sender("/queues/jobs")
    client.receiver("/queues/jobs", credit=1)
    client.received.clear()
    return client


@pytest.fixture
def display(broker: TestBroker) -> Device:
    """Return an MQTT subscriber whose session expires an hour after it disconnects."""
    device = Device(broker, MQTT5)
    device.connect("display", clean=False, session_expiry=3600)
    device.subscribe("sensors/+/temp")
    return device


@pytest.fixture
def sensor(broker: TestBroker) -> Device:
    device = Device(broker, MQTT5)
    device.connect("sensor")
    return device


@pytest.fixture
def page(broker: TestBroker) -> Stomp:
    """Return a STOMP client that subscribes to `/queue/orders` with manual acks."""
    client = Stomp(broker).connect()
    client.send("SUBSCRIBE", id="1", destination="/queue/orders", ack="client")
    return client


# -- `settle`


def test_settle_waits_for_an_amqp_1_0_client(broker: TestBroker, amqp: Client) -> None:
    amqp.publish(b"1")
    with pytest.raises(NotSettled, match="holds 1 unacked from queue 'jobs'"):
        broker.settle(0.01)
    broker.settle(drive=lambda: amqp.settle(0, Accepted()))
    broker.assert_queue("jobs", ready=0, unacked=0)


def test_settle_waits_for_an_mqtt_client(
    broker: TestBroker, sensor: Device, display: Device
) -> None:
    sensor.publish(TOPIC, b"21")
    with pytest.raises(NotSettled, match=f"\\(display\\) holds 1 unacked from queue '{SESSION}'"):
        broker.settle(0.01)
    broker.settle(drive=display.bodies)


def test_settle_waits_for_a_stomp_client(broker: TestBroker, page: Stomp) -> None:
    (message,) = page.send("SEND", b"1", destination="/queue/orders")
    with pytest.raises(NotSettled, match="holds 1 unacked from queue 'orders'"):
        broker.settle(0.01)
    page.send("ACK", id=message.headers["ack"])
    broker.settle()


# -- Clock


def test_clock_expires_an_amqp_1_0_message(broker: TestBroker, amqp: Client) -> None:
    broker.connect().channel().declare_queue("later")
    amqp.sender("/queues/later", handle=2)
    amqp.publish(b"1", 2, before=Header(ttl=60_000).encoded())
    broker.assert_queue("later", ready=1)
    broker.clock.advance("1m")
    broker.assert_queue("later", ready=0)


def test_clock_expires_an_mqtt_session(broker: TestBroker, sensor: Device, display: Device) -> None:
    display.disconnect()
    sensor.publish(TOPIC, b"21", message_expiry=60)
    broker.assert_queue(SESSION, ready=1)
    broker.clock.advance("1m")
    broker.assert_queue(SESSION, ready=0)
    broker.clock.advance("1h")
    assert SESSION not in broker.vhosts["/"].queues


# -- Faults


def test_publish_can_be_nacked_in_each_protocol(
    broker: TestBroker, amqp: Client, sensor: Device, display: Device
) -> None:
    broker.faults.on("publish").nack()
    amqp.publish(b"1")
    assert isinstance(record_of(amqp.expect(Disposition).state), Rejected)
    (answer,) = sensor.publish(TOPIC)
    assert answer.codes == bytes((Reason.IMPLEMENTATION_SPECIFIC,))
    assert not display.read()


def test_ack_can_be_lost_in_each_protocol(
    broker: TestBroker, amqp: Client, sensor: Device, display: Device, page: Stomp
) -> None:
    broker.faults.on("ack").lose_ack()
    (message,) = page.send("SEND", b"1", destination="/queue/orders")
    page.send("ACK", id=message.headers["ack"])
    page.server.lost()
    broker.assert_queue("orders", bodies=[b"1"])
    amqp.publish(b"1")
    amqp.settle(0, Accepted())
    amqp.server.lost()
    broker.assert_queue("jobs", bodies=[b"1"])
    sensor.publish(TOPIC, b"21")
    assert display.bodies() == [b"21"]
    display.drop()
    broker.assert_queue(SESSION, bodies=[b"21"])


def test_acked_message_can_be_delivered_twice(
    broker: TestBroker, amqp: Client, sensor: Device, display: Device
) -> None:
    broker.faults.on("delivery").deliver_twice()
    amqp.publish(b"1")
    amqp.settle(0, Accepted())
    amqp.grant(2, count=1)
    amqp.settle(1, Accepted())
    assert len(amqp.bodies()) == 2
    broker.assert_queue("jobs", ready=0, unacked=0)
    sensor.publish(TOPIC, b"21")
    assert display.bodies() == [b"21", b"21"]


def test_connection_can_be_closed_in_each_protocol(
    broker: TestBroker, amqp: Client, sensor: Device, page: Stomp
) -> None:
    broker.faults.on("publish").close_connection(320, "maintenance")
    amqp.publish(b"1")
    error: Any = record_of(amqp.expect(Close).error)
    assert error.description == "Connection forced: maintenance"
    (reply,) = sensor.publish(TOPIC)
    assert (reply.kind, reply.codes[0]) == (mqtt.DISCONNECT, Reason.SERVER_SHUTTING_DOWN)
    assert "connection_forced" in summary(page.send("SEND", destination="/queue/jobs"))
    assert [error.code for error in broker.errors()] == [320, 320, 320]


# -- `explain`, `journey` and `lint`


def test_journey_names_the_clients(
    broker: TestBroker, amqp: Client, sensor: Device, display: Device
) -> None:
    amqp.publish(b"1", before=MessageProperties(message_id="A1").encoded())
    amqp.settle(0, Accepted())
    journey = broker.journey("A1")
    assert journey.what == ["published", "entered", "delivered", "acked"]
    assert "(test)" in str(journey)
    sensor.publish(TOPIC, b"21", correlation_data=b"7")
    assert broker.journey(None, correlation_id="7").what == ["published", "entered", "delivered"]


def test_explain_includes_mqtt_subscriptions(broker: TestBroker, display: Device) -> None:
    assert broker.explain("amq.topic", KEY).queues == (SESSION,)
    assert "word 3 'hum' is not 'temp'" in str(broker.explain("amq.topic", "sensors.7.hum"))


def test_lint_reports_leaks_of_each_protocol(
    broker: TestBroker, amqp: Client, sensor: Device
) -> None:
    amqp.sender("/exchanges/amq.fanout", handle=2)
    amqp.publish(b"1", 2, settled=True)
    sensor.publish("nobody/cares", qos=0)
    found = [(each.code, each.subject) for each in broker.lint()]
    assert ("unbound-exchange", "amq.fanout") in found
    assert ("unbound-exchange", "amq.topic") in found
    assert [code for code, _ in found].count("leaked-connection") == 3


# -- Over TCP


def port_of(url: str) -> int:
    return int(urlsplit(url).port or 0)


def to_amqp_1(broker: TestBroker) -> tuple[int, bytes]:
    """Return the AMQP port, and the bytes that log in and publish one AMQP 1.0 message."""
    records = (
        Open("socket", idle_time_out=10_000),
        Begin(None, 0, 1000, 1000),
        Attach("s", 0, role=False, source=Source(), target=Target("/queues/jobs"),
               initial_delivery_count=0),
    )  # fmt: skip
    message = Transfer(0, 0, b"0", 0, settled=True).encoded() + section(DATA, b"21")
    login = frame(0, SaslInit("PLAIN", b"\0guest\0guest").encoded(), SASL)
    data = b"".join(frame(0, each.encoded()) for each in records) + frame(0, message)
    return port_of(broker.url), SASL_HEADER + login + AMQP1_HEADER + data


def to_mqtt(broker: TestBroker) -> tuple[int, bytes]:
    """Return the MQTT port, and the bytes that connect with a 10 s keep-alive and publish once."""
    server = broker.listen(mqtt=0)
    assert server.mqtt_url is not None
    login = mqtt.text("MQTT") + b"\4\2\0\x0a" + mqtt.text("socket")
    message = mqtt.publish(TOPIC.encode(), b"21", 0, b"")
    return port_of(server.mqtt_url), mqtt.packet(mqtt.CONNECT, login) + message


def to_stomp(broker: TestBroker) -> tuple[int, bytes]:
    """Return the STOMP port, and the bytes that connect with 10 s heartbeats and publish once."""
    server = broker.listen(stomp=0)
    assert server.stomp_url is not None
    login = encode("CONNECT", accept_version="1.2", heart_beat="10000,0")
    return port_of(server.stomp_url), login + encode("SEND", b"21", destination="/queue/jobs")


@pytest.mark.parametrize("to", [to_amqp_1, to_mqtt, to_stomp])
def test_pending_data_is_read_and_a_clock_jump_disconnects_no_client(
    broker: TestBroker, to: Callable[[TestBroker], tuple[int, bytes]]
) -> None:
    port, data = to(broker)
    with ExitStack() as closing:
        client = closing.enter_context(socket.create_connection(("127.0.0.1", port), 30))
        client.sendall(data)
        broker.assert_published(body=b"21", times=1)
        broker.clock.advance("1h")
        assert [each for each in broker.connections() if each._server_connection is not None]


def test_a_clock_jump_sends_a_stomp_client_no_burst_of_heartbeats(broker: TestBroker) -> None:
    port = port_of(broker.listen(stomp=0).stomp_url or "")
    with socket.create_connection(("127.0.0.1", port), 30) as client, client.makefile("rb") as file:
        client.sendall(encode("CONNECT", accept_version="1.2", heart_beat="0,600000"))
        assert b"\0\n" in iter(file.readline, b"")
        broker.clock.advance("1h")
        client.sendall(encode("DISCONNECT", receipt="last"))
        assert file.readline() == b"RECEIPT\n"


@pytest.mark.parametrize("delay", [0, 5])
@pytest.mark.parametrize("how", ["reset", "restore"])
def test_no_will_message_is_published_after_a_reset_or_restore(how, delay):
    with TestBroker() as broker:
        empty = broker.save()
        device = Device(broker, MQTT5)
        will = TOPIC, b"bye", 1, True
        device.connect(will=will, will_values={"will_delay": delay}, session_expiry=60)
        broker.reset() if how == "reset" else broker.restore(empty)
        device.read()
        assert not broker.vhosts["/"].queues
        broker.clock.advance(10)
        assert not broker.vhosts["/"].queues
