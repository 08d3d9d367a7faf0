"""MQTT over TCP, and MQTT clients in the test kit."""

from __future__ import annotations

import socket

import pytest

from minibroker.testing import TestBroker
from minibroker.wire import mqtt

from ...support.waiting import TIMEOUT
from .mqtt_pair import Device


def connack(url: str | None) -> bytes:
    """Connect over MQTT and return the CONNACK packet."""
    assert url is not None
    with socket.create_connection(
        ("127.0.0.1", int(url.rpartition(":")[2])), timeout=TIMEOUT
    ) as client:
        client.sendall(b"\x10\x0d\0\4MQTT\4\2\0\0\0\1a")
        return client.recv(4)


def test_a_killed_test_broker_serves_mqtt_again() -> None:
    with TestBroker() as broker:
        server = broker.listen(mqtt=0)
        assert connack(server.mqtt_url) == b"\x20\2\0\0"
        assert [each.protocol for each in broker._listeners] == ["amqp", "mqtt"]
        broker.kill()
        with pytest.raises(OSError, match="refused"):
            connack(server.mqtt_url)
        broker.restart()
        assert connack(server.mqtt_url) == b"\x20\2\0\0"


def test_retained_messages_come_from_the_restarted_vhost() -> None:
    with TestBroker() as broker:
        before = Device(broker)
        before.connect()
        before.publish("a", b"kept", retain=True)
        broker.restart()
        after = Device(broker)
        after.connect()
        assert [each.body for each in after.subscribe("a")[1:]] == [b"kept"]
        assert "mqtt-retained" in broker.vhosts["/"].queues


def test_the_test_kit_treats_mqtt_clients_like_any_other() -> None:
    with TestBroker() as broker:
        url = broker.listen(mqtt=0).mqtt_url
        assert url is not None
        address = ("127.0.0.1", int(url.rpartition(":")[2]))
        with socket.create_connection(address, timeout=TIMEOUT) as client:
            client.sendall(b"\x10\x0d\0\4MQTT\4\2\0\x3c\0\1a")  # keep-alive of 60 s
            assert client.recv(4) == b"\x20\2\0\0"
            client.sendall(mqtt.publish(b"doors/7", b"open", 1, b""))
            assert client.recv(4) == b"\x40\2\0\1"
            broker.settle()
            broker.assert_published("amq.topic", "doors.7")
            broker.clock.advance("2h")
            client.sendall(mqtt.packet(mqtt.PINGREQ))
            assert client.recv(2) == b"\xd0\0"
