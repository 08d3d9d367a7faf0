"""A small MQTT 5 and 3.1.1 server for tests, written from the specification.

Tests configure its limits and rejections, and can make it stop responding. It stores no sessions.
"""

from __future__ import annotations

import socket
import struct
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Self

__all__ = ["MqttServer", "ReceivedPublish"]

CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE, SUBACK = 1, 2, 3, 4, 8, 9
PINGREQ, PINGRESP, DISCONNECT = 12, 13, 14
MQTT_311, MQTT_5 = 4, 5
PROPERTIES = {
    "session_expiry": (0x11, "!I"), "receive_maximum": (0x21, "!H"), "maximum_qos": (0x24, "!B"),
    "retain": (0x25, "!B"), "packet_size": (0x27, "!I"), "wildcards": (0x28, "!B"),
    "keep_alive": (0x13, "!H"),
}  # fmt: skip
"""The identifier and `struct` format of each CONNACK property (MQTT 5 section 2.2.2.2)."""


@dataclass
class ReceivedPublish:
    """A PUBLISH packet that the server has received."""

    topic: str
    body: bytes
    retain: bool
    size: int
    """The total packet size in bytes."""
    properties: bytes


@dataclass
class MqttServer:
    """A server that listens on a free loopback port until its `with` block ends."""

    connack_properties: dict[str, int] = field(default_factory=dict)
    """The properties to send in CONNACK."""
    puback_codes: dict[str, int] = field(default_factory=dict)
    """PUBACK reason codes, by topic."""
    disconnect_codes: dict[str, int] = field(default_factory=dict)
    """DISCONNECT reason codes, by the topic whose publish closes the connection."""
    subscriptions: dict[str, int] = field(default_factory=dict)
    """SUBACK reason codes, by topic filter. The default is 1 (granted QoS 1)."""
    versions: tuple[int, ...] = (MQTT_311, MQTT_5)
    """The supported protocol versions."""
    answers_unknown: bool = True
    """Whether an unsupported version receives a CONNACK before the connection is closed."""
    acks: int = 1
    """The number of PUBACK packets to send for each publish."""
    silent: bool = False
    """Whether the server ignores all incoming packets."""
    received: list[ReceivedPublish] = field(default_factory=list)
    connects: list[int] = field(default_factory=list)
    """The protocol version of each CONNECT packet received."""
    filters: list[str] = field(default_factory=list)
    pings: int = 0
    acked: list[int] = field(default_factory=list)
    """The packet identifiers that clients have acknowledged."""

    def publish(self, topic: str, *bodies: bytes) -> None:
        """Send messages to all clients, regardless of their subscriptions."""
        for number, body in enumerate(bodies, 1):
            for client, version in self._clients.items():
                header = len(topic).to_bytes(2) + topic.encode() + number.to_bytes(2)
                packet = _encode_packet(PUBLISH, header + b"\0" * (version == MQTT_5) + body)
                client.sendall(bytes([packet[0] | 2]) + packet[1:])

    def cut(self) -> None:
        """Drop all client connections."""
        for each in list(self._clients):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def __post_init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self.url = f"mqtt://127.0.0.1:{self.port}/"
        self._clients: dict[socket.socket, int] = {}
        """The protocol version of each client socket."""
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with suppress(OSError, EOFError), client, client.makefile("rb") as stream:
            version = 0
            while True:
                first, body, size = _read_packet(stream)
                if self.silent:
                    continue
                if first >> 4 == CONNECT:
                    version = body[6]
                    if not self._on_connect(client, version):
                        return
                elif not self._on_packet(client, first, body, size, version):
                    return

    def _on_connect(self, client: socket.socket, version: int) -> bool:
        self.connects.append(version)
        if version not in self.versions:
            if self.answers_unknown:
                client.sendall(_encode_packet(CONNACK, b"\0\1"))
            return False
        properties = b"".join(
            struct.pack("!B", PROPERTIES[name][0]) + struct.pack(PROPERTIES[name][1], value)
            for name, value in self.connack_properties.items()
        )
        self._clients[client] = version
        client.sendall(
            _encode_packet(
                CONNACK,
                b"\0\0" + (_encode_length(len(properties)) + properties) * (version == MQTT_5),
            )
        )
        return True

    def _on_packet(
        self, client: socket.socket, first: int, body: bytes, size: int, version: int
    ) -> bool:
        kind = first >> 4
        if kind == PINGREQ:
            self.pings += 1
            client.sendall(_encode_packet(PINGRESP, b""))
        elif kind == SUBSCRIBE:
            name = _decode_string(body, 3 + body[2] if version == MQTT_5 else 2)[0]
            self.filters.append(name)
            code = self.subscriptions.get(name, 1)
            client.sendall(
                _encode_packet(SUBACK, body[:2] + b"\0" * (version == MQTT_5) + bytes([code]))
            )
        elif kind == PUBACK:
            self.acked.append(int.from_bytes(body[:2]))
        elif kind == PUBLISH:
            return self._on_publish(client, first, body, size, version)
        return kind != DISCONNECT

    def _on_publish(
        self, client: socket.socket, first: int, body: bytes, size: int, version: int
    ) -> bool:
        topic, at = _decode_string(body, 0)
        number, at = body[at : at + 2], at + 2
        if topic in self.disconnect_codes:
            client.sendall(_encode_packet(DISCONNECT, bytes([self.disconnect_codes[topic], 0])))
            return False
        code = self.puback_codes.get(topic, 0)
        if not code:
            start, end = at, at
            if version == MQTT_5:  # assumes a length of at most two bytes
                is_long = body[at] >> 7
                start = at + 1 + is_long
                end = start + (body[at] & 0x7F) + (body[at + 1] << 7 if is_long else 0)
            self.received.append(
                ReceivedPublish(topic, body[end:], bool(first & 1), size, body[start:end])
            )
        answer = _encode_packet(PUBACK, number + (bytes([code, 0]) if version == MQTT_5 else b""))
        client.sendall(answer * self.acks)
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()


def _read_packet(stream: Any) -> tuple[int, bytes, int]:
    """Read a packet, and return its first byte, its body and its total size."""
    first = _read(stream, 1)[0]
    remaining, shift = 0, 0
    while True:
        byte = _read(stream, 1)[0]
        remaining |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return first, _read(stream, remaining), 1 + shift // 7 + remaining


def _read(stream: Any, number: int) -> bytes:
    data: bytes = stream.read(number)
    if len(data) < number:
        raise EOFError
    return data


def _encode_packet(kind: int, body: bytes) -> bytes:
    return bytes([kind << 4]) + _encode_length(len(body)) + body


def _encode_length(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def _decode_string(body: bytes, at: int) -> tuple[str, int]:
    end = at + 2 + int.from_bytes(body[at : at + 2])
    return body[at + 2 : end].decode(), end
