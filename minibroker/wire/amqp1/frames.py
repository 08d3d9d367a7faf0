"""The frames of AMQP 1.0. Source: AMQP 1.0 part 2, 2.3."""

from __future__ import annotations

import struct
from typing import NamedTuple

from ...errors import FrameInvalid

GREETING = b"AMQP\x00\x01\x00\x00"
SASL_GREETING = b"AMQP\x03\x01\x00\x00"
AMQP = 0
SASL = 1
HEAD = 8
"""Bytes before the body, and of the smallest frame: a heartbeat."""
SMALLEST_MAX = 512
"""Bytes of a frame that everybody takes."""
HEARTBEAT = b"\x00\x00\x00\x08\x02\x00\x00\x00"
_pack = struct.Struct(">IBBH").pack
_unpack = struct.Struct(">IBBH").unpack_from


class Frame(NamedTuple):
    """One frame."""

    kind: int
    channel: int
    body: bytes


def frame(channel: int, body: bytes, kind: int = AMQP) -> bytes:
    """A frame as bytes."""
    return _pack(HEAD + len(body), 2, kind, channel) + body


def read(data: bytes, at: int, most: int) -> tuple[Frame | None, int]:
    """The frame at an offset, None while it is not whole, and where it ends, or its head does.

    `most` is how many bytes it may have. Raises FrameInvalid.
    """
    if len(data) - at < HEAD:
        return None, at + HEAD
    size, offset, kind, channel = _unpack(data, at)
    if size < HEAD:
        raise FrameInvalid(f"frame size ({size} bytes) < minimum frame size ({HEAD} bytes)")
    if size > most:
        raise FrameInvalid(f"frame size ({size} bytes) > maximum frame size ({most} bytes)")
    if offset < 2:
        raise FrameInvalid(f"data offset ({offset}) < minimum data offset (2)")
    if 4 * offset > size:
        raise FrameInvalid(f"data offset ({4 * offset} bytes) > frame size ({size} bytes)")
    if len(data) - at < size:
        return None, at + size
    return Frame(kind, channel, data[at + 4 * offset : at + size]), at + size
