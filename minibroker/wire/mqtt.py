"""Encodes and decodes MQTT 3.1, 3.1.1 and 5 packets.

`Reader` parses the fields of one packet, and the functions below it encode packets. Packet
semantics are implemented by the callers. Source: MQTT 3.1.1 and MQTT 5, chapters 2 and 3.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any

from ..errors import FrameInvalid

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(1, 8)
SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT = range(8, 15)
MQTT5 = 5
"""The protocol level of MQTT 5 in CONNECT. Level 4 is MQTT 3.1.1, and level 3 is MQTT 3.1."""
MAX_VARINT_BYTES = 4
"""Maximum size of a variable byte integer, in bytes."""
MAX_VARINT = MAX_PACKET_SIZE = (1 << 28) - 1
"""The largest value of a variable byte integer, and therefore the largest packet size."""
MAX_PROPERTIES = 1000
"""The default limit on the number of properties in one property list."""

type PropertyValues = Mapping[str, Any]


class Reason(IntEnum):
    """The MQTT 5 reason codes (section 2.4)."""

    SUCCESS = 0x00
    DISCONNECT_WITH_WILL = 0x04
    NO_MATCHING_SUBSCRIBERS = 0x10
    NO_SUBSCRIPTION_EXISTED = 0x11
    UNSPECIFIED = 0x80
    MALFORMED_PACKET = 0x81
    PROTOCOL_ERROR = 0x82
    IMPLEMENTATION_SPECIFIC = 0x83
    UNSUPPORTED_VERSION = 0x84
    CLIENT_ID_NOT_VALID = 0x85
    BAD_USER_NAME_OR_PASSWORD = 0x86
    NOT_AUTHORIZED = 0x87
    SERVER_SHUTTING_DOWN = 0x8B
    BAD_AUTHENTICATION_METHOD = 0x8C
    KEEP_ALIVE_TIMEOUT = 0x8D
    SESSION_TAKEN_OVER = 0x8E
    TOPIC_FILTER_INVALID = 0x8F
    TOPIC_NAME_INVALID = 0x90
    TOPIC_ALIAS_INVALID = 0x94
    PACKET_TOO_LARGE = 0x95
    QUOTA_EXCEEDED = 0x97
    QOS_NOT_SUPPORTED = 0x9B
    SHARED_SUBSCRIPTIONS_NOT_SUPPORTED = 0x9E


class MQTTError(FrameInvalid):
    """An error that closes the connection, with a reason code and a description for the log."""

    def __init__(self, reason: Reason, detail: str) -> None:
        super().__init__(detail)
        self.reason = reason

    @property
    def _protocol_name(self) -> str:
        return self.reason.name


def _malformed(detail: str) -> MQTTError:
    return MQTTError(Reason.MALFORMED_PACKET, detail)


def split(data: bytes, at: int, max_size: int) -> tuple[int, int] | None:
    """Return the start and end offsets of the contents of the packet at `at`.

    Returns `None` if the length field is incomplete. Raises `MQTTError` if the length is malformed
    or exceeds `max_size`.
    """
    size = shift = 0
    for index in range(at + 1, at + 1 + MAX_VARINT_BYTES):
        if index >= len(data):
            return None
        byte = data[index]
        size |= (byte & 0x7F) << shift
        if byte < 0x80:
            if size > max_size:
                detail = f"packet of {size} bytes exceeds the maximum of {max_size}"
                raise MQTTError(Reason.PACKET_TOO_LARGE, detail)
            return index + 1, index + 1 + size
        shift += 7
    raise _malformed("packet length field is longer than four bytes")


@dataclass(slots=True)
class Reader:
    """Reads the fields of one packet in order. Raises `MQTTError` if the packet is malformed."""

    data: bytes
    at: int
    end: int
    max_properties: int = MAX_PROPERTIES

    def _take(self, size: int) -> int:
        at = self.at
        if at + size > self.end:
            raise _malformed("packet is truncated")
        self.at = at + size
        return at

    @property
    def left(self) -> int:
        """The number of unread bytes."""
        return self.end - self.at

    def byte(self) -> int:
        """Read one byte."""
        return self.data[self._take(1)]

    def number(self) -> int:
        """Read a two-byte integer."""
        at = self._take(2)
        return self.data[at] << 8 | self.data[at + 1]

    def long(self) -> int:
        """Read a four-byte integer."""
        return int.from_bytes(self.data[self._take(4) : self.at], "big")

    def varint(self) -> int:
        """Read a variable byte integer."""
        size = shift = 0
        for _ in range(MAX_VARINT_BYTES):
            byte = self.byte()
            size |= (byte & 0x7F) << shift
            if byte < 0x80:
                return size
            shift += 7
        raise _malformed("variable byte integer is longer than four bytes")

    def binary(self) -> bytes:
        """Read length-prefixed binary data."""
        return self.data[self._take(self.number()) : self.at]

    def text(self) -> str:
        """Read a UTF-8 string, which must not contain a null character (section 1.5.4)."""
        try:
            text = self.binary().decode()
        except UnicodeDecodeError:
            raise _malformed("string is not valid UTF-8") from None
        if "\0" in text:
            raise _malformed("string contains a null character")
        return text

    def pair(self) -> tuple[str, str]:
        """Read a string pair."""
        return self.text(), self.text()

    def rest(self) -> bytes:
        """Read all remaining bytes."""
        return self.data[self._take(self.left) : self.end]

    def properties(self) -> dict[str, Any]:
        """Read an MQTT 5 property list, keyed by the names in `_PROPERTIES`."""
        size = self.varint()
        outer_end, self.end = self.end, self.at + size
        if self.end > outer_end:
            raise _malformed("properties extend past the end of the packet")
        values: dict[str, Any] = {}
        count = 0
        while self.at < self.end:
            count += 1
            if count > self.max_properties:
                detail = f"packet has more than {self.max_properties} properties"
                raise MQTTError(Reason.PACKET_TOO_LARGE, detail)
            code = self.varint()
            if code not in _PROPERTIES:
                raise _malformed(f"unknown property identifier {code}")
            name, kind = _PROPERTIES[code]
            value = getattr(self, kind)()
            if name in _REPEATED:
                values.setdefault(name, []).append(value)
            elif name in values:
                raise MQTTError(Reason.PROTOCOL_ERROR, f"property {name} appears more than once")
            else:
                values[name] = value
        self.end = outer_end
        return values


@dataclass(slots=True)
class Publish:
    """The message of a PUBLISH packet, or the will of a CONNECT packet."""

    topic: str
    body: bytes
    qos: int
    retain: bool
    identifier: int = 0
    """The packet identifier; 0 for QoS 0."""
    properties: dict[str, Any] = field(default_factory=dict)
    dup: bool = False
    """Whether this may be a retransmission."""


def read_publish(reader: Reader, flags: int, is_5: bool) -> Publish:
    """Parse a PUBLISH packet. Raises `MQTTError`."""
    topic, qos = reader.text(), flags >> 1 & 3
    identifier = reader.number() if qos else 0
    if qos > 2 or (qos and not identifier):
        raise _malformed("PUBLISH has an invalid QoS or packet identifier")
    values = reader.properties() if is_5 else {}
    return Publish(topic, reader.rest(), qos, bool(flags & 1), identifier, values, bool(flags & 8))


@dataclass(slots=True)
class Connect:
    """The contents of a CONNECT packet."""

    version: int
    clean: bool
    keep_alive: int
    properties: PropertyValues
    client_id: str
    will: Publish | None = None
    user: str | None = None
    password: bytes | None = None


def read_version(reader: Reader) -> int:
    """Read the protocol level that starts a CONNECT. Raises `MQTTError` if it is unsupported."""
    name, version = reader.text(), reader.byte()
    if (name, version) not in {("MQIsdp", 3), ("MQTT", 4), ("MQTT", MQTT5)}:
        raise MQTTError(
            Reason.UNSUPPORTED_VERSION, f"unsupported protocol {name[:20]!r}, level {version}"
        )
    return version


def read_connect(reader: Reader, version: int) -> Connect:
    """Parse the rest of a CONNECT packet, after `read_version`. Raises `MQTTError`."""
    flags, keep_alive = reader.byte(), reader.number()
    if flags & 1:
        raise _malformed("a reserved flag is set")
    values = reader.properties() if version == MQTT5 else {}
    connect = Connect(version, bool(flags & 2), keep_alive, values, reader.text())
    if flags & 4:
        if flags >> 3 & 3 > 2:
            raise _malformed("the will has an invalid QoS")
        values = reader.properties() if version == MQTT5 else {}
        topic, body = reader.text(), reader.binary()
        connect.will = Publish(topic, body, flags >> 3 & 3, bool(flags & 32), properties=values)
    if flags & 128:
        connect.user = reader.text()
    if flags & 64:
        connect.password = reader.binary()
    return connect


def _varint(value: int) -> bytes:
    if value < 0x80:
        return bytes((value,))
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


number = struct.Struct(">H").pack
"""Encodes a two-byte integer."""


def _binary(value: bytes) -> bytes:
    return number(len(value)) + value


def text(value: str) -> bytes:
    """Encode a length-prefixed UTF-8 string."""
    return _binary(value.encode())


def properties(values: PropertyValues) -> bytes:
    """Encode a length-prefixed property list. A repeatable property takes a list of values."""
    out: list[bytes] = []
    for name, value in values.items():
        code, kind = _CODES[name]
        for each in value if name in _REPEATED else (value,):
            out += (code, _WRITE[kind](each))
    written = b"".join(out)
    return _varint(len(written)) + written


def packet(kind: int, contents: bytes = b"", flags: int = 0) -> bytes:
    """Encode a packet from its type, contents and flags."""
    return bytes((kind << 4 | flags,)) + _varint(len(contents)) + contents


def publish(
    topic: bytes, body: bytes, identifier: int, more: bytes, dup: bool = False, retain: bool = False
) -> bytes:
    """Encode a PUBLISH packet: QoS 1 with a packet identifier, or QoS 0 if `identifier` is 0.

    `more` is the encoded property list, which is empty before MQTT 5.
    """
    flags = 0x30 | (identifier > 0) << 1 | dup << 3 | retain
    known = number(identifier) if identifier else b""
    size = 2 + len(topic) + len(known) + len(more) + len(body)
    head = bytes((flags,)) + _varint(size)
    return b"".join((head, number(len(topic)), topic, known, more, body))


_WRITE: dict[str, Callable[[Any], bytes]] = {
    "byte": lambda value: bytes((value,)), "number": number, "long": struct.Struct(">I").pack,
    "varint": _varint, "binary": _binary, "text": text,
    "pair": lambda value: text(value[0]) + text(value[1]),
}  # fmt: skip
_PROPERTIES = {
    1: ("payload_format", "byte"), 2: ("message_expiry", "long"), 3: ("content_type", "text"),
    8: ("response_topic", "text"), 9: ("correlation_data", "binary"),
    11: ("subscription_id", "varint"), 17: ("session_expiry", "long"),
    18: ("assigned_client_id", "text"), 19: ("server_keep_alive", "number"),
    21: ("authentication_method", "text"), 22: ("authentication_data", "binary"),
    23: ("request_problems", "byte"), 24: ("will_delay", "long"), 25: ("request_response", "byte"),
    26: ("response_information", "text"), 28: ("server_reference", "text"),
    31: ("reason", "text"), 33: ("receive_maximum", "number"),
    34: ("topic_alias_maximum", "number"), 35: ("topic_alias", "number"),
    36: ("maximum_qos", "byte"), 37: ("retain_available", "byte"), 38: ("user", "pair"),
    39: ("maximum_packet_size", "long"), 40: ("wildcards_available", "byte"),
    41: ("subscription_ids_available", "byte"), 42: ("shared_available", "byte"),
}  # fmt: skip
"""The name and the `Reader` method of each property, by identifier (MQTT 5, 2.2.2.2)."""
_CODES = {name: (bytes((code,)), kind) for code, (name, kind) in _PROPERTIES.items()}
_REPEATED = {"user", "subscription_id"}
