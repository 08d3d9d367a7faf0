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

__all__ = ["Came", "MqttServer"]

CONNECT, CONNACK, PUBLISH, PUBACK, SUBSCRIBE, SUBACK = 1, 2, 3, 4, 8, 9
PINGREQ, PINGRESP, DISCONNECT = 12, 13, 14
OLDER, NEWER = 4, 5
PROPERTIES = {
    "session_expiry": (0x11, "!I"), "receive_maximum": (0x21, "!H"), "maximum_qos": (0x24, "!B"),
    "retain": (0x25, "!B"), "packet_size": (0x27, "!I"), "wildcards": (0x28, "!B"),
    "keep_alive": (0x13, "!H"),
}  # fmt: skip
"""Of CONNACK: identifier and form (MQTT 5 section 2.2.2.2)."""


@dataclass
class Came:
    """A PUBLISH."""

    topic: str
    body: bytes
    retain: bool
    size: int
    """Bytes of the whole packet."""
    properties: bytes


@dataclass
class MqttServer:
    """On a port of its own; `with` ends it."""

    grants: dict[str, int] = field(default_factory=dict)
    """Properties of the answer to the connect."""
    refuses: dict[str, int] = field(default_factory=dict)
    """Reason codes of the answer to a publish, by topic."""
    ends: dict[str, int] = field(default_factory=dict)
    """Reason codes with which a publish ends the connection."""
    subscriptions: dict[str, int] = field(default_factory=dict)
    """Reason codes of the answer to a subscription, by filter; else 1."""
    knows: tuple[int, ...] = (OLDER, NEWER)
    """Versions of the protocol."""
    answers_unknown: bool = True
    """Whether another version is answered before the connection is closed."""
    acks: int = 1
    """How often each publish is answered."""
    silent: bool = False
    """Whether nothing is read or written any more."""
    came: list[Came] = field(default_factory=list)
    connects: list[int] = field(default_factory=list)
    """The versions of the protocol that clients came with."""
    filters: list[str] = field(default_factory=list)
    pings: int = 0
    acked: list[int] = field(default_factory=list)
    """Packet identifiers of what was published to clients."""

    def publish(self, topic: str, *bodies: bytes) -> None:
        """Send messages to all clients, whatever they subscribed to."""
        for number, body in enumerate(bodies, 1):
            for client, version in self._clients.items():
                named = len(topic).to_bytes(2) + topic.encode() + number.to_bytes(2)
                packet = _made(PUBLISH, named + b"\0" * (version == NEWER) + body)
                client.sendall(bytes([packet[0] | 2]) + packet[1:])

    def cut(self) -> None:
        """End all connections."""
        for each in list(self._clients):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def __post_init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self.url = f"mqtt://127.0.0.1:{self.port}/"
        self._clients: dict[socket.socket, int] = {}
        """With the versions that they speak."""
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
                first, body, size = _packet(stream)
                if self.silent:
                    continue
                if first >> 4 == CONNECT:
                    version = body[6]
                    if not self._greet(client, version):
                        return
                elif not self._answer(client, first, body, size, version):
                    return

    def _greet(self, client: socket.socket, version: int) -> bool:
        self.connects.append(version)
        if version not in self.knows:
            if self.answers_unknown:
                client.sendall(_made(CONNACK, b"\0\1"))
            return False
        said = b"".join(
            struct.pack("!B", PROPERTIES[name][0]) + struct.pack(PROPERTIES[name][1], value)
            for name, value in self.grants.items()
        )
        self._clients[client] = version
        client.sendall(_made(CONNACK, b"\0\0" + (_length(len(said)) + said) * (version == NEWER)))
        return True

    def _answer(
        self, client: socket.socket, first: int, body: bytes, size: int, version: int
    ) -> bool:
        kind = first >> 4
        if kind == PINGREQ:
            self.pings += 1
            client.sendall(_made(PINGRESP, b""))
        elif kind == SUBSCRIBE:
            name = _text(body, 3 + body[2] if version == NEWER else 2)[0]
            self.filters.append(name)
            code = self.subscriptions.get(name, 1)
            client.sendall(_made(SUBACK, body[:2] + b"\0" * (version == NEWER) + bytes([code])))
        elif kind == PUBACK:
            self.acked.append(int.from_bytes(body[:2]))
        elif kind == PUBLISH:
            return self._take(client, first, body, size, version)
        return kind != DISCONNECT

    def _take(
        self, client: socket.socket, first: int, body: bytes, size: int, version: int
    ) -> bool:
        topic, at = _text(body, 0)
        number, at = body[at : at + 2], at + 2
        if topic in self.ends:
            client.sendall(_made(DISCONNECT, bytes([self.ends[topic], 0])))
            return False
        code = self.refuses.get(topic, 0)
        if not code:
            end = at + 1 + body[at] if version == NEWER else at  # its properties are short here
            self.came.append(Came(topic, body[end:], bool(first & 1), size, body[at + 1 : end]))
        answer = _made(PUBACK, number + (bytes([code, 0]) if version == NEWER else b""))
        client.sendall(answer * self.acks)
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()


def _packet(stream: Any) -> tuple[int, bytes, int]:
    """The first byte, the rest behind the length, and the size of all."""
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


def _made(kind: int, body: bytes) -> bytes:
    return bytes([kind << 4]) + _length(len(body)) + body


def _length(number: int) -> bytes:
    made = bytearray()
    while number > 0x7F:
        made.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*made, number])


def _text(body: bytes, at: int) -> tuple[str, int]:
    end = at + 2 + int.from_bytes(body[at : at + 2])
    return body[at + 2 : end].decode(), end
