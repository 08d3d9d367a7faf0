"""Methods of AMQP 0-8 from and to those of 0-9-1: three differ, of those that RabbitMQ has in both.

Source: the XML specification of AMQP 0-8, compared with that of 0-9-1.
"""

from __future__ import annotations

import struct

from .constants import METHOD
from .spec import MethodRecord, encode_method

_pack = struct.Struct(">BHI").pack
_CONSUME = b"\x00\x3c\x00\x14"
_OPEN_OK = b"\x00\x14\x00\x0b"
_CLOSING = {b"\x00\x0a\x00\x3c": b"\x00\x0a\x00\x32", b"\x00\x0a\x00\x3d": b"\x00\x0a\x00\x33"}
"""`connection.close` and `close-ok`: 60 and 61 there, 50 and 51 here."""
_CLOSING_THERE = {here: there for there, here in _CLOSING.items()}
_NO_TABLE = bytes(4)


def to_0_9_1(payload: bytes) -> bytes:
    """A method that came, as 0-9-1 encodes it."""
    ids = payload[:4]
    if ids == _CONSUME:
        return payload + _NO_TABLE  # it has no arguments there
    return _CLOSING.get(ids, ids) + payload[4:]


def method_frame(channel: int, method: MethodRecord) -> bytes:
    """The frame of a method for a client of 0-8."""
    payload = encode_method(method)
    ids = payload[:4]
    payload = ids if ids == _OPEN_OK else _CLOSING_THERE.get(ids, ids) + payload[4:]
    return _pack(METHOD, channel, len(payload)) + payload + b"\xce"
