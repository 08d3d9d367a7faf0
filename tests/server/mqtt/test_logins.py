"""MQTT authentication and permissions."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.wire import mqtt
from minibroker.wire.mqtt import MQTT5, Reason

from .mqtt_pair import Device

if TYPE_CHECKING:
    from collections.abc import Callable


@pytest.fixture
def broker(make_broker: Callable[..., Broker]) -> Broker:
    """Return a broker with a vhost, and a user limited to topics that start with the client ID."""
    broker = make_broker()
    broker.add_vhost("plant")
    broker.add_user("eve", password="secret")
    broker.set_permissions("eve", "plant", configure=".*", write=".*", read=".*")
    broker.set_topic_permissions(
        "eve", "plant", "amq.topic", write="^{client_id}\\.", read="^{client_id}\\."
    )
    return broker


@pytest.mark.parametrize(
    ("user", "password", "old", "new"),
    [
        ("plant:eve", "secret", 0, 0),
        ("plant:eve", "wrong", 4, Reason.BAD_USER_NAME_OR_PASSWORD),
        ("nowhere:eve", "secret", 4, Reason.BAD_USER_NAME_OR_PASSWORD),
        (":eve", "secret", 4, Reason.BAD_USER_NAME_OR_PASSWORD),
        ("eve", "secret", 5, Reason.NOT_AUTHORIZED),
        (None, None, 4, Reason.BAD_USER_NAME_OR_PASSWORD),
    ],
)
def test_the_user_name_may_have_a_virtual_host_prefix(
    broker: Broker, user: str | None, password: str | None, old: int, new: int
) -> None:
    device = Device(broker)
    assert device.connect(user=user, password=password).codes[1] == old
    assert device.server.ending == bool(old)
    assert Device(broker, MQTT5).connect("five", user=user, password=password).codes[1] == new


def test_a_rejected_client_does_not_take_over_a_session(broker: Broker) -> None:
    broker.add_user("mallory", password="secret")
    device = Device(broker)
    device.connect("pump", user="plant:eve", password="secret")
    assert Device(broker).connect("pump", user="plant:mallory", password="secret").codes[1] == 5
    assert [each.kind for each in device.send(mqtt.PINGREQ)] == [mqtt.PINGRESP]


def test_topic_permissions_expand_the_client_identifier(broker: Broker) -> None:
    device = Device(broker, MQTT5)
    device.connect("d1", user="plant:eve", password="secret")
    assert device.subscribe("d1/#")[0].codes == b"\1"
    assert device.publish("d1/a")[-1].kind == mqtt.PUBACK
    assert device.publish("d2/a")[-1].codes[0] == Reason.NOT_AUTHORIZED
    assert device.server.ending


@pytest.mark.parametrize(("version", "code"), [(4, 0x80), (MQTT5, Reason.NOT_AUTHORIZED)])
def test_a_forbidden_subscription_closes_the_connection(broker, version, code):
    device = Device(broker, version)
    device.connect("d1", user="plant:eve", password="secret")
    assert device.subscribe("d1/a", "d2/#", "d1/b")[0].codes == bytes((1, code, code))
    assert device.server.ending


def test_reaching_a_limit_is_reported_as_quota_exceeded(make_broker):
    broker = make_broker()
    limits = broker.vhosts["/"].limits
    limits.connections, limits.queues = 1, 0
    device = Device(broker, MQTT5)
    device.connect()
    assert Device(broker, MQTT5).connect("other").codes[1] == Reason.QUOTA_EXCEEDED
    assert device.subscribe("a")[0].codes[0] == Reason.QUOTA_EXCEEDED


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (mqtt.packet(mqtt.SUBSCRIBE, b"\0\1\0\0\1a\3", 2), Reason.MALFORMED_PACKET),
        (mqtt.packet(mqtt.SUBSCRIBE, b"\0\1\0\0\1a\x30", 2), Reason.MALFORMED_PACKET),
        (mqtt.packet(mqtt.PUBLISH, b"\0\1a\2\x0b\1"), Reason.PROTOCOL_ERROR),
        (mqtt.packet(mqtt.SUBACK), Reason.MALFORMED_PACKET),
        (mqtt.packet(mqtt.CONNECT), Reason.PROTOCOL_ERROR),
        (mqtt.packet(mqtt.PUBLISH, mqtt.text("a/+") + b"\0"), Reason.TOPIC_NAME_INVALID),
        (mqtt.packet(mqtt.PUBLISH, b"\0\5a"), Reason.MALFORMED_PACKET),
        (mqtt.packet(mqtt.PUBLISH, b"\0\1\xff\0"), Reason.MALFORMED_PACKET),
        (b"\x30\xff\xff\xff\xff", Reason.MALFORMED_PACKET),
        (b"\x30\xff\xff\xff\x7f", Reason.PACKET_TOO_LARGE),
    ],
)
def test_invalid_packets_close_the_connection(
    make_broker: Callable[..., Broker], data: bytes, reason: Reason
) -> None:
    device = Device(make_broker(), MQTT5)
    device.connect()
    device.server.receive(data)
    (received,) = device.read()
    assert (received.kind, received.codes[0], device.server.ending) == (
        mqtt.DISCONNECT,
        reason,
        True,
    )


def test_an_unknown_protocol_version_is_rejected(make_broker: Callable[..., Broker]) -> None:
    device = Device(make_broker(), 6)
    assert device.connect().codes == b"\0\1"
    assert Device(make_broker()).connect("", clean=False).codes == b"\0\2"


@pytest.mark.parametrize("kind", [mqtt.PUBLISH, mqtt.PUBREL, mqtt.PINGREQ])
def test_a_packet_behind_a_rejected_login_is_ignored(broker, kind):
    login = b"".join(map(mqtt.text, ("device", "eve", "wrong")))
    connect = mqtt.packet(mqtt.CONNECT, mqtt.text("MQTT") + b"\x04\xc2\0\0" + login)
    device = Device(broker)
    device.server.receive(connect + mqtt.packet(kind, mqtt.text("a")))
    assert [each.kind for each in device.read()] == [mqtt.CONNACK]
