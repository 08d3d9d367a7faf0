"""Translates methods between AMQP 0-8 and 0-9-1.

Only the methods that RabbitMQ supports in both versions are covered: `connection.close` and its
reply, `basic.consume` and `channel.open-ok` differ. Source: a comparison of the two XML
specifications.
"""

from __future__ import annotations

import struct

from .constants import METHOD
from .spec import MethodRecord, encode_method

_pack = struct.Struct(">BHI").pack
_CONSUME = b"\x00\x3c\x00\x14"
_OPEN_OK = b"\x00\x14\x00\x0b"
_CLOSE_IDS_TO_0_9_1 = {
    b"\x00\x0a\x00\x3c": b"\x00\x0a\x00\x32",
    b"\x00\x0a\x00\x3d": b"\x00\x0a\x00\x33",
}
"""The method IDs of `connection.close` and `close-ok`: 60 and 61 in 0-8, 50 and 51 in 0-9-1."""
_CLOSE_IDS_TO_0_8 = {here: there for there, here in _CLOSE_IDS_TO_0_9_1.items()}
_NO_TABLE = bytes(4)


def to_0_9_1(payload: bytes) -> bytes:
    """Convert a method payload from an AMQP 0-8 client to its 0-9-1 encoding."""
    ids = payload[:4]
    if ids == _CONSUME:
        return payload + _NO_TABLE  # basic.consume has no arguments table in 0-8
    return _CLOSE_IDS_TO_0_9_1.get(ids, ids) + payload[4:]


def method_frame(channel: int, method: MethodRecord) -> bytes:
    """Encode a method frame for an AMQP 0-8 client."""
    payload = encode_method(method)
    ids = payload[:4]
    payload = ids if ids == _OPEN_OK else _CLOSE_IDS_TO_0_8.get(ids, ids) + payload[4:]
    return _pack(METHOD, channel, len(payload)) + payload + b"\xce"
