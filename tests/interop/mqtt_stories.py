"""Packet-level MQTT scenarios, used to compare two servers.

Each scenario yields the packets that it receives. It reads exactly as many as it expects, so it
never waits for a timeout.
"""

from __future__ import annotations

import socket
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import count

from minibroker.wire import mqtt
from minibroker.wire.amqp.spec import QueueBind, QueueDeclare
from minibroker.wire.properties import FIELDS
from minibroker_client import Connection

from ..server.mqtt.mqtt_pair import Device, Said

SECONDS = 30
CLOSED = Said(0)
WILL = ("gone", b"bye", 1, False)
_numbers = count()


class Client(Device):
    """The same on a socket. Who sends what is answered gets the next packet."""

    def __init__(self, port, version):
        self.version, self._number = version, 0
        self._socket = socket.create_connection(("127.0.0.1", port), SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._stream = self._socket.makefile("rb")

    def send(self, kind, contents=b"", flags=0):
        self._socket.sendall(mqtt.packet(kind, contents, flags))
        return [] if kind == mqtt.PUBACK or (kind == mqtt.PUBLISH and flags < 2) else [self.next()]

    def next(self):
        """The next packet, without what a server is free to say or not."""
        head = b""
        while (place := mqtt.split(head, 0, mqtt.MAX_PACKET_SIZE)) is None:
            if not (byte := self._stream.read(1)):
                return CLOSED
            head += byte
        data = head + self._stream.read(place[1] - place[0])
        said = self._read(data[0], mqtt.Reader(data, *place))
        if said.kind in {mqtt.PUBACK, mqtt.DISCONNECT}:
            said.codes = said.codes[:1] or b"\0"
        said.values.get("subscription_id", []).sort()
        return said

    def leave(self, reason=0, **values):
        self.send(mqtt.DISCONNECT, bytes((reason,)) + self.more(**values) if self.is_5 else b"")

    def vanish(self):
        self._stream.close()
        self._socket.close()


class Stage(ExitStack):
    """A server, and all who connect to it."""

    def __init__(self, port, url):
        super().__init__()
        self._port, self._url = port, url
        self._own = next(_numbers)  # the clients of the story before may still be leaving

    def client(self, name="device", version=5, **said):
        """One that has connected; `answer` is what it heard."""
        client = Client(self._port, version)
        self.callback(client.vanish)
        client.answer = client.connect(name and f"{name}-{self._own}", **said)
        return client

    def amqp(self):
        """A channel of AMQP."""
        return self.enter_context(Connection(self._url)).channel().raw


def connecting(stage):
    for said in (
        {}, {"version": 4}, {"session_expiry": 100}, {"session_expiry": 0xFFFFFFFF},
        {"version": 4, "name": "", "clean": False}, {"authentication_method": "none"},
        {"will": ("gone", b"", 2, False)}, {"user": "/:guest", "password": "guest"},
    ):  # fmt: skip
        yield stage.client(**said).answer


def endings(stage):
    first = stage.client()
    stage.client()
    yield first.next(), first.next()
    for said in ({"qos": 2}, {"topic_alias": 0}, {"topic_alias": 17}):
        yield stage.client().publish("a", **said)
    yield stage.client().publish("", topic_alias=1)


def topics(stage):
    reader, sender = stage.client("reader"), stage.client()
    yield sender.publish("nobody"), sender.publish("for/nobody", retain=True)
    yield reader.subscribe("+/a", "b/#", "c.d", "e/*", qos=2)
    for topic in ("$SYS/a", "/a", "b", "b//", "b/v1.0", "b/ü", "c/d", "e/f"):
        yield sender.publish(topic), reader.next()
    yield reader.unsubscribe("b/#"), reader.unsubscribe("b/#")


def properties(stage):
    reader, sender = stage.client("reader"), stage.client()
    reader.subscribe("a", qos=0)
    for values in (
        {"content_type": "ü", "response_topic": "r/v1.0", "payload_format": 1},
        {"correlation_data": b"\xff"},
        {"user": [("b", "1"), ("a", "2"), ("b", "3"), ("CC", "4"), ("n" * 300, "5")]},
    ):
        yield sender.publish("a", **values), reader.next()


def options(stage):
    reader, sender = stage.client("reader"), stage.client()
    # Without retained messages, for which RabbitMQ looks only after its answer.
    reader.subscribe("o/+", options=0x20, subscription_id=[1])
    reader.subscribe("o/#", options=0x28, subscription_id=[2])
    reader.subscribe("o/a", qos=0, options=0x20, subscription_id=[3])
    sender.publish("o/a", retain=True)
    yield sorted((reader.next(), reader.next()), key=lambda each: each.qos)
    for handling in (0, 1):
        late = stage.client(f"late-{handling}")
        yield late.subscribe("o/a", options=handling << 4), late.next()
    late = stage.client("late")
    late.subscribe("o/a", options=0x24)  # neither retained messages nor its own
    late.publish("o/a", b"own")
    sender.publish("o/a", b"", retain=True)
    yield late.next()


def topic_aliases(stage):
    sender = stage.client()
    sender.publish("alias/kept", retain=True)
    for maximum in (0, 2, 100):
        reader = stage.client("reader", topic_alias_maximum=maximum)
        yield reader.subscribe("alias/kept", qos=0), reader.next()
        reader.subscribe("+", "alias/kept", qos=0, options=0x20)
        for topic in ("a", "alias/kept", *map(str, range(10, 30)), "10", "29"):
            sender.publish(topic)
            yield reader.next()
    sender.publish("alias/kept", b"", retain=True)


def sessions(stage):
    sender = stage.client()
    for version in (4, 5):
        lasting = {"name": "sleeper", "version": version, "clean": False, "session_expiry": 100}
        sleeper = stage.client(**lasting)
        yield sleeper.answer, sleeper.subscribe("s")
        yield sender.publish("s", b"unacked"), sleeper.next()
        sleeper.leave()
        sender.publish("s", b"away")
        sleeper = stage.client(**lasting)
        # RabbitMQ may have given the second one to the connection that was ending.
        yield sleeper.answer, sleeper.next(), sleeper.next().body
        yield stage.client("sleeper", version).answer


def wills(stage):
    watcher = stage.client("watcher")
    watcher.subscribe("gone")
    stage.client(will=("gone", b"void", 1, False)).leave()
    stage.client(will=WILL, will_values={"user": [("a", "b")]}).vanish()
    yield watcher.next()
    stage.client(will=WILL).leave(mqtt.Reason.DISCONNECT_WITH_WILL)
    yield watcher.next()
    stage.client(will=WILL, will_values={"will_delay": 1}, session_expiry=100).vanish()
    yield watcher.next()


def to_amqp(stage):
    channel, sender = stage.amqp(), stage.client()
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


def from_amqp(stage):
    channel, reader = stage.amqp(), stage.client()
    reader.subscribe("from/#")
    headers = {"a": 1, "b": True, "c": None, "d": datetime.fromtimestamp(7, UTC), "e": {}}
    for values in (
        {"delivery_mode": 2, "content_type": "a/b", "correlation_id": "id", "reply_to": "r"},
        {"headers": {"x-reply-to-topic": "r.7", "x-correlation-id": "id", "CC": ["other"]}},
        {"headers": headers},
    ):
        channel.publish("amq.topic", "from.a/b", b"x", channel.properties(values))
        yield reader.next()


STORIES = [
    connecting,
    endings,
    topics,
    properties,
    options,
    topic_aliases,
    sessions,
    wills,
    to_amqp,
    from_amqp,
]
