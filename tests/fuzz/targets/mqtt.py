"""Fuzz targets for the MQTT server, its property conversion, and the bridge's MQTT client."""

import socket
from contextlib import closing, suppress
from unittest.mock import patch

from minibroker import Broker, ManualClock, Properties
from minibroker.server.mqtt.conversion import EXACT, to_amqp, to_mqtt
from minibroker.wire import mqtt
from minibroker.wire.amqp import encode_properties
from minibroker.wire.mqtt import MQTT5, MQTTError, Reader
from minibroker_client.bridge.mqtt import client, conversion
from minibroker_client.bridge.mqtt.adapter import MqttChannel, ServerNotes
from minibroker_client.bridge.mqtt.settings import Settings
from minibroker_client.exceptions import MiniBrokerClientError
from minibroker_client.settings.parameters import Parameters

from ...server.mqtt.mqtt_pair import Device
from ...support.invariants import check_invariants
from ..target import Target

SEPARATOR = b"\xfe\xfd"
"""Separates the packets of an input. Each is a first byte and contents; `framed` adds the size."""
VALUES = {
    "payload_format": 1, "message_expiry": 60, "content_type": "tëxt", "response_topic": "r/v1.0",
    "correlation_data": b"\xff",
    "user": [("b", "1"), ("CC", r'"a\nb"'), ("b", "3"), ("amqp-timestamp", "7")],
}  # fmt: skip
TOKENS = [
    SEPARATOR, b"/", b"+/", b"#", b".", b"*", b"\n", b"$share/", b"\0\1#\1", b"\0\3+/#\0",
    b"9", b"\\", b"\x26\0\1a\0\1b", b"\x0b\1", b"\x23\0\1", b"\xff\xff\xff\x7f", b"\xed\xa0\x80",
    b"x-mqtt-due",
    SEPARATOR + b"\xc0", SEPARATOR + b"\x82\0\1\0\0\1#\1", SEPARATOR + b"\x31\0\1a\0x",
]  # fmt: skip


def framed(data):
    """Return the bytes on the wire. An input without a separator keeps its own length fields."""
    if SEPARATOR not in data:
        return data
    parts = filter(None, data.split(SEPARATOR))
    return b"".join(mqtt.packet(part[0] >> 4, part[1:], part[0] & 15) for part in parts)


def client_packets(version):
    def encode_properties(**values):
        return mqtt.properties(values) if version == MQTT5 else b""

    text = mqtt.text
    connect = b"\x10" + text("MQTT") + bytes((version, 0xEC, 0, 60))
    connect += encode_properties(
        session_expiry=100, receive_maximum=2, maximum_packet_size=999
    ) + text("device")
    connect += (
        encode_properties(will_delay=5, **VALUES) + text("gone") + text("bye") + text("guest") * 2
    )
    options = b"\x2d" if version == MQTT5 else b"\2"
    return [
        connect,
        b"\x82\0\1"
        + encode_properties(subscription_id=[7])
        + text("a/+")
        + options
        + text("#")
        + b"\0",
        b"\x33" + text("a/b") + b"\0\2" + encode_properties(topic_alias=1, **VALUES) + b"retained",
        b"\x82\0\3" + encode_properties() + text("#") + b"\1",
        b"\x40\0\1",
        b"\x32" + text("a/c") + b"\0\4" + encode_properties()
        if version == MQTT5
        else b"\x34\0\1a\0\4",
        b"\x62\0\4",
        b"\x31" + text("a/b") + encode_properties(),
        b"\xa2\0\5" + encode_properties() + text("a/+"),
        b"\xc0",
        b"\xe0\4" + encode_properties(session_expiry=50),
    ]


def session_seeds():
    seeds = [SEPARATOR.join(client_packets(version)) for version in (4, MQTT5)]
    return [*seeds, *map(framed, seeds)]


def serve(data):
    clock = ManualClock()
    with Broker(clock=clock, memory_limit=1 << 20) as broker:
        watcher, device = Device(broker, MQTT5), Device(broker)
        watcher.connect("watcher of the fuzzer")
        watcher.subscribe("check/+", "gone", "a/b", qos=0, options=8)
        watcher.publish("check/old", b"kept", retain=True)
        data = framed(data)
        for part in (data[:50], data[50:]):
            device.server.receive(part)
            while True:
                woken = device.outlet.wakeups
                device.version = device.server.version
                device.read()
                if device.outlet.wakeups == woken:
                    break
        device.drop()
        clock.advance("101s")
        watcher.bodies()
        if not broker._model.flow_control.blocked:
            assert [each.body for each in watcher.publish("check/new", b"ok", 0)] == [b"ok"]
        assert not watcher.server.ending
        check_invariants(broker)


def convert(data):
    """Convert a property list to AMQP and back. The result must be valid in both protocols."""
    mqtt.properties(to_mqtt(Properties(headers={EXACT: data, "b": ["1", "3"]})))
    sized = mqtt.packet(0, data)[1:]
    properties = to_amqp(1, Reader(sized, 0, len(sized)).properties())
    encode_properties(properties)
    encoded = mqtt.properties(to_mqtt(properties))
    Reader(encoded, 0, len(encoded), mqtt.MAX_PACKET_SIZE).properties()


def server_seeds():
    limits = mqtt.properties({"receive_maximum": 5, "server_keep_alive": 9, "maximum_qos": 1})
    reason = mqtt.properties({"reason": "no"})
    packets = [
        b"\x20\1\0" + limits,
        b"\x33" + mqtt.text("a/b") + b"\0\1" + mqtt.properties(VALUES) + b"body",
        b"\x90\0\1\0\1",
        b"\x40\0\2\x87" + reason,
        b"\xd0",
    ]
    seed = SEPARATOR.join(packets)
    return [seed, framed(seed), SEPARATOR.join([*packets, b"\xe0\x8e" + reason])]


def forward(delivery):
    """Convert a received message for an MQTT target, which may reject it as unfit."""
    with suppress(ValueError):
        mqtt.properties(conversion.to_mqtt(delivery.message.properties))


def bridge(data):
    """Run the bridge's client against a server that sends `data` and then closes its side."""
    own, server = socket.socketpair()
    settings = Settings(side="from", client_id="c", topic_filter="a/#")
    address = Parameters().with_url("mqtt://127.0.0.1/").address({})
    with own, server, patch.object(client, "dial", return_value=own):
        server.sendall(framed(data))
        server.shutdown(socket.SHUT_WR)
        with suppress(MiniBrokerClientError), closing(client.MqttClient(address, settings)) as wire:
            channel = MqttChannel(wire, settings, ServerNotes(), None)
            with suppress(MiniBrokerClientError):
                channel.consume("a/#", forward)
            channel.dispatch()
            with suppress(ValueError):  # the server's maximum packet size
                wire.publish("a", b"x", True, {})
            wire.pump_until(lambda: False, 10)


TARGETS = [
    Target("session", serve, session_seeds, (), TOKENS, inputs=100),
    Target("properties", convert, lambda: [mqtt.properties(VALUES)[1:]], (MQTTError,), TOKENS),
    Target("bridge_client", bridge, server_seeds, (), TOKENS),
]
