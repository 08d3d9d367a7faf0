"""An MQTT test client wired directly to a server connection, without sockets."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from minibroker.server import ServerSettings
from minibroker.server.mqtt import MQTTConnection
from minibroker.server.sasl import Peer
from minibroker.wire import mqtt
from minibroker.wire.mqtt import MQTT5, Reader

from ..pair import FakeSocketOwner

if TYPE_CHECKING:
    from minibroker import Broker

__all__ = ["Device", "Packet"]

UNLIMITED = 1 << 28


@dataclass
class Packet:
    """A decoded packet from the server."""

    kind: int
    codes: bytes = b""
    identifier: int = 0
    topic: str = ""
    body: bytes = b""
    qos: int = 0
    retain: bool = False
    dup: bool = False
    values: dict[str, Any] = field(default_factory=dict)


class Device:
    """An MQTT client and the server side of its connection."""

    def __init__(self, broker: Broker, version: int = 4, settings: ServerSettings | None = None):
        self.version = version
        self.outlet = FakeSocketOwner()
        self.peer = Peer(loopback=True)
        settings = settings or ServerSettings()
        self.server = MQTTConnection(broker, settings, self.peer, self.outlet)
        self._number = 0

    @property
    def is_5(self) -> bool:
        return self.version == MQTT5

    def encode_properties(self, **values: Any) -> bytes:
        """Encode properties for MQTT 5. Earlier versions have none."""
        return mqtt.properties(values) if self.is_5 else b""

    def send(self, kind: int, contents: bytes = b"", flags: int = 0) -> list[Packet]:
        """Send a packet and return the replies."""
        self.server.receive(mqtt.packet(kind, contents, flags))
        return self.read()

    def read(self) -> list[Packet]:
        """Return the packets that the server has sent since the last call."""
        data, at, received = b"".join(map(bytes, self.server.take())), 0, []
        while at < len(data):
            span = mqtt.split(data, at, UNLIMITED)
            assert span is not None
            received.append(self._read(data[at], Reader(data, *span)))
            at = span[1]
        return received

    def _read(self, first: int, reader: Reader) -> Packet:
        received = Packet(first >> 4)
        if received.kind == mqtt.PUBLISH:
            received.topic, received.qos = reader.text(), first >> 1 & 3
            received.retain, received.dup = bool(first & 1), bool(first & 8)
            received.identifier = reader.number() if received.qos else 0
            received.values = reader.properties() if self.is_5 else {}
            received.body = reader.rest()
            return received
        if received.kind == mqtt.CONNACK:
            received.codes = bytes((reader.byte(), reader.byte()))
            received.values = reader.properties() if self.is_5 else {}
            return received
        if received.kind not in {mqtt.DISCONNECT, mqtt.PINGRESP}:
            received.identifier = reader.number()
            if self.is_5 and received.kind in {mqtt.SUBACK, mqtt.UNSUBACK}:
                received.values = reader.properties()
        received.codes = reader.rest()
        return received

    def connect(
        self,
        name: str = "device",
        *,
        clean: bool = True,
        user: str | None = None,
        password: str | None = None,
        will: tuple[str, bytes, int, bool] | None = None,
        will_values: dict[str, Any] | None = None,
        keep_alive: int = 0,
        user_properties: list[tuple[str, str]] | None = None,
        **values: Any,
    ) -> Packet:
        """Send CONNECT and return the first reply. Store any further packets in `early`."""
        flags, rest = clean << 1, mqtt.text(name)
        if will is not None:
            topic, body, qos, retain = will
            flags |= 4 | qos << 3 | retain << 5
            rest += (
                self.encode_properties(**will_values or {})
                + mqtt.text(topic)
                + mqtt.number(len(body))
                + body
            )
        for text, flag in ((user, 128), (password, 64)):
            if text is not None:
                flags |= flag
                rest += mqtt.text(text)
        head = mqtt.text("MQTT") + bytes((self.version, flags)) + mqtt.number(keep_alive)
        values["user"] = user_properties or []
        answer, *self.early = self.send(
            mqtt.CONNECT, head + self.encode_properties(**values) + rest
        )
        return answer

    def subscribe(
        self, *filters: str, qos: int = 1, options: int = 0, **values: Any
    ) -> list[Packet]:
        """Send SUBSCRIBE, and return the reply and any packets that accompany it."""
        self._number += 1
        wanted = b"".join(mqtt.text(each) + bytes((qos | options,)) for each in filters)
        contents = mqtt.number(self._number) + self.encode_properties(**values) + wanted
        return self.send(mqtt.SUBSCRIBE, contents, 2)

    def unsubscribe(self, topic_filter: str) -> list[Packet]:
        """Send UNSUBSCRIBE and return the replies."""
        contents = mqtt.number(9) + self.encode_properties() + mqtt.text(topic_filter)
        return self.send(mqtt.UNSUBSCRIBE, contents, 2)

    def publish(
        self, topic: str, body: bytes = b"x", qos: int = 1, *, retain: bool = False, **values: Any
    ) -> list[Packet]:
        """Send PUBLISH, and return the reply and any packets that accompany it."""
        self._number += 1
        known = mqtt.number(self._number) if qos else b""
        contents = mqtt.text(topic) + known + self.encode_properties(**values) + body
        return self.send(mqtt.PUBLISH, contents, qos << 1 | retain)

    def ack(self, received: Packet) -> list[Packet]:
        """Send PUBACK for a message."""
        return self.send(mqtt.PUBACK, mqtt.number(received.identifier))

    def bodies(self) -> list[bytes]:
        """Ack all new messages and return their bodies."""
        found = []
        while received := [each for each in self.read() if each.kind == mqtt.PUBLISH]:
            found += [each.body for each in received]
            for each in received:
                if each.qos:
                    self.server.receive(mqtt.packet(mqtt.PUBACK, mqtt.number(each.identifier)))
        return found

    def disconnect(self, reason: int = 0, **values: Any) -> None:
        """Send DISCONNECT and close the connection."""
        self.send(
            mqtt.DISCONNECT,
            bytes((reason,)) + self.encode_properties(**values) if self.is_5 else b"",
        )
        self.server.lost()

    def drop(self) -> None:
        """Drop the connection without sending DISCONNECT."""
        self.server.lost()
