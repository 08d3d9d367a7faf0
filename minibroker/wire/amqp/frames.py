"""Encodes AMQP 0-9-1 frames. Source: AMQP 0-9-1 section 4.2.3."""

from __future__ import annotations

import struct

from .constants import BODY, FRAME_OVERHEAD, HEADER, METHOD
from .spec import MethodRecord, encode_method

type Piece = bytes | memoryview
"""A chunk of output. Memory views allow splitting a body into frames without copying it."""

BASIC = 60
_pack = struct.Struct(">BHI").pack
_pack_header = struct.Struct(">BHIHHQ").pack
_END = b"\xce"


def method_frame(channel: int, method: MethodRecord) -> bytes:
    """Encode a method frame."""
    payload = encode_method(method)
    return _pack(METHOD, channel, len(payload)) + payload + _END


def header_frame(channel: int, size: int, properties: bytes) -> bytes:
    """Encode a content header frame from the body size and the encoded properties."""
    return _pack_header(HEADER, channel, 12 + len(properties), BASIC, 0, size) + properties + _END


def body_frames(channel: int, body: bytes, frame_max: int) -> list[Piece]:
    """Encode a body as frames, returned as chunks to be joined or written in order.

    `frame_max` is the negotiated frame size, or 0 for no limit. An empty body produces no frame.
    """
    max_payload = frame_max - FRAME_OVERHEAD if frame_max else len(body)
    if len(body) <= max_payload:
        return [_pack(BODY, channel, len(body)), body, _END] if body else []
    parts: list[Piece] = []
    view = memoryview(body)
    for at in range(0, len(body), max_payload):
        piece = view[at : at + max_payload]
        parts += (_pack(BODY, channel, len(piece)), piece, _END)
    return parts


def content_frames(
    channel: int, method: MethodRecord, properties: bytes, body: bytes, frame_max: int
) -> list[Piece]:
    """Encode a method with its content header and body, as a list of chunks."""
    return [
        method_frame(channel, method),
        header_frame(channel, len(body), properties),
        *body_frames(channel, body, frame_max),
    ]
