"""AMQP 1.0 framing. Source: AMQP 1.0 part 2, 2.3."""

from __future__ import annotations

import struct
from typing import NamedTuple

from ...errors import FrameInvalid

AMQP1_HEADER = b"AMQP\x00\x01\x00\x00"
SASL_HEADER = b"AMQP\x03\x01\x00\x00"
AMQP = 0
SASL = 1
HEADER_SIZE = 8
"""Size in bytes of a frame header, and therefore of the smallest frame: a heartbeat."""
MIN_MAX_FRAME_SIZE = 512
"""The frame size in bytes that every peer must accept (`MIN-MAX-FRAME-SIZE`)."""
HEARTBEAT = b"\x00\x00\x00\x08\x02\x00\x00\x00"
_pack = struct.Struct(">IBBH").pack
_unpack = struct.Struct(">IBBH").unpack_from


class Frame(NamedTuple):
    """A decoded frame: its type, channel and body."""

    kind: int
    channel: int
    body: bytes


def frame(channel: int, body: bytes, kind: int = AMQP) -> bytes:
    """Encode a frame with the given body."""
    return _pack(HEADER_SIZE + len(body), 2, kind, channel) + body


def read(data: bytes, at: int, max_size: int) -> tuple[Frame | None, int]:
    """Parse the frame at offset `at`; return it and the offset after it.

    If the data is incomplete, return `None` and the offset up to which data is needed. Raises
    `FrameInvalid` for a malformed frame or one larger than `max_size` bytes.
    """
    if len(data) - at < HEADER_SIZE:
        return None, at + HEADER_SIZE
    size, offset, kind, channel = _unpack(data, at)
    if size < HEADER_SIZE:
        raise FrameInvalid(f"frame size ({size} bytes) < minimum frame size ({HEADER_SIZE} bytes)")
    if size > max_size:
        raise FrameInvalid(f"frame size ({size} bytes) > maximum frame size ({max_size} bytes)")
    if offset < 2:
        raise FrameInvalid(f"data offset ({offset}) < minimum data offset (2)")
    if 4 * offset > size:
        raise FrameInvalid(f"data offset ({4 * offset} bytes) > frame size ({size} bytes)")
    if len(data) - at < size:
        return None, at + size
    return Frame(kind, channel, data[at + 4 * offset : at + size]), at + size
