"""Packet-level MQTT scenarios, used to compare two servers.

Each scenario yields the packets that it receives. It reads exactly as many as it expects, so it
never waits for a timeout.
"""

from __future__ import annotations

import socket
from contextlib import ExitStack
from itertools import count

from minibroker.common.unix_time import utc_datetime
from minibroker.wire import mqtt
from minibroker.wire.amqp.spec import QueueBind, QueueDeclare
from minibroker.wire.properties import FIELDS
from minibroker_client import Connection

from ..server.mqtt.mqtt_pair import Device, Packet
from ..support.waiting import TIMEOUT

CLOSED = Packet(0)
WILL = ("gone", b"bye", 1, False)
_numbers = count()


class Client(Device):
    """An MQTT client over TCP. `send` returns the reply if the packet type has one."""

    def __init__(self, port, version):
        self.version, self._number = version, 0
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._stream = self._socket.makefile("rb")

    def send(self, kind, contents=b"", flags=0):
        self._socket.sendall(mqtt.packet(kind, contents, flags))
        return [] if kind == mqtt.PUBACK or (kind == mqtt.PUBLISH and flags < 2) else [self.next()]

    def next(self):
        """Read the next packet and normalize the fields that may vary between servers."""
        head = b""
        while (bounds := mqtt.split(head, 0, mqtt.MAX_PACKET_SIZE)) is None:
            if not (byte := self._stream.read(1)):
                return CLOSED
            head += byte
        data = head + self._stream.read(bounds[1] - bounds[0])
        packet = self._read(data[0], mqtt.Reader(data, *bounds))
        if packet.kind in {mqtt.PUBACK, mqtt.DISCONNECT}:
            packet.codes = packet.codes[:1] or b"\0"
        packet.values.get("subscription_id", []).sort()
        return packet

    def disconnect(self, reason=0, **values):
        self.send(
            mqtt.DISCONNECT,
            bytes((reason,)) + self.encode_properties(**values) if self.is_5 else b"",
        )

    def drop(self):
        self._stream.close()
        self._socket.close()


class ClientFactory(ExitStack):
    """Creates a scenario's connections to a server, and closes them on exit."""

    def __init__(self, port, url):
        super().__init__()
        self._port, self._url = port, url
        self._suffix = next(_numbers)  # the previous scenario's clients may still be connected

    def client(self, name="device", version=5, **fields):
        """Return a connected client, with the server's reply in its `connack` attribute."""
        client = Client(self._port, version)
        self.callback(client.drop)
        client.connack = client.connect(name and f"{name}-{self._suffix}", **fields)
        return client

    def amqp(self):
        """Open an AMQP channel."""
        return self.enter_context(Connection(self._url)).channel()._usable_transport


def connecting(clients):
    for fields in (
        {}, {"version": 4}, {"session_expiry": 100}, {"session_expiry": 0xFFFFFFFF},
        {"version": 4, "name": "", "clean": False}, {"authentication_method": "none"},
        {"will": ("gone", b"", 2, False)}, {"user": "/:guest", "password": "guest"},
    ):  # fmt: skip
        yield clients.client(**fields).connack


def disconnects(clients):
    first = clients.client()
    clients.client()
    yield first.next(), first.next()
    for fields in ({"qos": 2}, {"topic_alias": 0}, {"topic_alias": 17}):
        yield clients.client().publish("a", **fields)
    yield clients.client().publish("", topic_alias=1)


def topics(clients):
    reader, sender = clients.client("reader"), clients.client()
    yield sender.publish("nobody"), sender.publish("for/nobody", retain=True)
    yield reader.subscribe("+/a", "b/#", "c.d", "e/*", qos=2)
    for topic in ("$SYS/a", "/a", "b", "b//", "b/v1.0", "b/ü", "c/d", "e/f"):
        yield sender.publish(topic), reader.next()
    yield reader.unsubscribe("b/#"), reader.unsubscribe("b/#")


def properties(clients):
    reader, sender = clients.client("reader"), clients.client()
    reader.subscribe("a", qos=0)
    for values in (
        {"content_type": "ü", "response_topic": "r/v1.0", "payload_format": 1},
        {"correlation_data": b"\xff"},
        {"user": [("b", "1"), ("a", "2"), ("b", "3"), ("CC", "4"), ("n" * 300, "5")]},
    ):
        yield sender.publish("a", **values), reader.next()


def options(clients):
    reader, sender = clients.client("reader"), clients.client()
    # Disable retained messages, because RabbitMQ fetches them only after it sends SUBACK.
    reader.subscribe("o/+", options=0x20, subscription_id=[1])
    reader.subscribe("o/#", options=0x28, subscription_id=[2])
    reader.subscribe("o/a", qos=0, options=0x20, subscription_id=[3])
    sender.publish("o/a", retain=True)
    yield sorted((reader.next(), reader.next()), key=lambda each: each.qos)
    for handling in (0, 1):
        late = clients.client(f"late-{handling}")
        yield late.subscribe("o/a", options=handling << 4), late.next()
    late = clients.client("late")
    late.subscribe("o/a", options=0x24)  # neither retained messages nor its own
    late.publish("o/a", b"own")
    sender.publish("o/a", b"", retain=True)
    yield late.next()


def topic_aliases(clients):
    sender = clients.client()
    sender.publish("alias/kept", retain=True)
    for maximum in (0, 2, 100):
        reader = clients.client("reader", topic_alias_maximum=maximum)
        yield reader.subscribe("alias/kept", qos=0), reader.next()
        reader.subscribe("+", "alias/kept", qos=0, options=0x20)
        for topic in ("a", "alias/kept", *map(str, range(10, 30)), "10", "29"):
            sender.publish(topic)
            yield reader.next()
    sender.publish("alias/kept", b"", retain=True)


def sessions(clients):
    sender = clients.client()
    for version in (4, 5):
        persistent = {"name": "sleeper", "version": version, "clean": False, "session_expiry": 100}
        sleeper = clients.client(**persistent)
        yield sleeper.connack, sleeper.subscribe("s")
        yield sender.publish("s", b"unacked"), sleeper.next()
        sleeper.disconnect()
        sender.publish("s", b"away")
        sleeper = clients.client(**persistent)
        # RabbitMQ may have delivered the second message to the closing connection.
        yield sleeper.connack, sleeper.next(), sleeper.next().body
        yield clients.client("sleeper", version).connack


def wills(clients):
    watcher = clients.client("watcher")
    watcher.subscribe("gone")
    clients.client(will=("gone", b"void", 1, False)).disconnect()
    clients.client(will=WILL, will_values={"user": [("a", "b")]}).drop()
    yield watcher.next()
    clients.client(will=WILL).disconnect(mqtt.Reason.DISCONNECT_WITH_WILL)
    yield watcher.next()
    clients.client(will=WILL, will_values={"will_delay": 1}, session_expiry=100).drop()
    yield watcher.next()


def to_amqp(clients):
    channel, sender = clients.amqp(), clients.client()
    queue = channel.call(QueueDeclare("", exclusive=True)).queue
    channel.call(QueueBind(queue, "amq.topic", "to.#"))
    for values in (
        {},
        {"content_type": "a/b", "correlation_data": b"id", "response_topic": "r/7"},
        {"user": [("b", "1"), ("a", "2")], "correlation_data": b"c" * 300},
        {"correlation_data": b"\xff"},
    ):
        sender.publish("to/v1.0", **values)
        message = channel.get(queue, no_ack=True).delivery.message
        yield message.routing_key, [getattr(message.properties, name) for name in FIELDS]


def from_amqp(clients):
    channel, reader = clients.amqp(), clients.client()
    reader.subscribe("from/#")
    headers = {"a": 1, "b": True, "c": None, "d": utc_datetime(7), "e": {}}
    for values in (
        {"delivery_mode": 2, "content_type": "a/b", "correlation_id": "id", "reply_to": "r"},
        {"headers": {"x-reply-to-topic": "r.7", "x-correlation-id": "id", "CC": ["other"]}},
        {"headers": headers},
    ):
        channel.publish("amq.topic", "from.a/b", b"x", channel.properties(values))
        yield reader.next()


SCENARIOS = [
    connecting,
    disconnects,
    topics,
    properties,
    options,
    topic_aliases,
    sessions,
    wills,
    to_amqp,
    from_amqp,
]
