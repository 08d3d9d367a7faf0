"""Bytes in any pieces into frames, and frames into methods with what they carry.

The server, the client, the recordings and the differential test all read with this. Source: AMQP
0-9-1 section 4.2.3 (frames) and section 4.2.6 (content).
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeAlias

from ...errors import FrameInvalid, UnexpectedFrame
from ..properties import Properties
from .constants import BODY, FRAME_END, FRAME_OVERHEAD, HEADER, HEARTBEAT, METHOD
from .property_list import decode_properties
from .spec import BasicDeliver, BasicGetOk, BasicPublish, BasicReturn, MethodRecord, decode_method

STOP = "stop"
"""A handler's answer: this frame is taken, and no more are wanted for now."""
LATER = "later"
"""A handler's answer: no frame is wanted for now, not even this one."""
UNLIMITED = 1 << 32
CARRIERS = (BasicPublish, BasicDeliver, BasicReturn, BasicGetOk)
"""The methods that content follows."""
HEADER_SIZE = 14
"""Bytes of the shortest content header."""
SHOWN = 16
"""Octets of a frame that an error shows."""
_read_frame = struct.Struct(">BHI").unpack_from
_read_body_size = struct.Struct(">Q").unpack_from

FrameHandler: TypeAlias = Callable[[int, int, bytes], str | None]
"""Gets the type, the channel and the payload of a frame; returns None, `STOP` or `LATER`."""
FastPath: TypeAlias = Callable[[int, bytes, int], int]
"""Handles frequent methods without the cost of cutting frames out. Gets the channel, the data and
the offset of a method frame that may be incomplete; returns the offset behind what it took."""


class MalformedFrame(FrameInvalid):
    """Bytes that are no frame. The text quotes some of them, as RabbitMQ does; `why` does not."""

    def __init__(self, kind: int, payload: bytes, rabbitmq: str, why: str) -> None:
        super().__init__(shown(kind, payload, rabbitmq))
        known = kind in (METHOD, HEADER, BODY, HEARTBEAT)
        self.why = why if known else f"there is no frame of type {kind} in AMQP 0-9-1"


class FrameReader:
    """Finds the frames in one direction of a connection. Not thread-safe."""

    __slots__ = ("_missing", "_parts", "_quick", "_take", "limit")

    def __init__(
        self, take: FrameHandler, quick: FastPath | None = None, limit: int = UNLIMITED
    ) -> None:
        self._take = take
        self._quick = quick
        self.limit = limit
        """Bytes of a frame that are taken."""
        self._parts: list[bytes] = []
        self._missing = 0
        """Bytes without which nothing more can be read: what comes byte by byte is joined once."""

    def clear(self) -> None:
        """Nothing of what came is wanted any more."""
        self._parts = []

    def read(self, data: bytes) -> bytes:
        """Hand on all whole frames, and keep the beginning of the next one.

        Returns what is left when no more were wanted. Raises MalformedFrame, and what is raised by
        those who take the frames.
        """
        if self._parts:
            self._parts.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return b""
            data = b"".join(self._parts)
            self._parts = []
        take, quick = self._take, self._quick
        at, end, needed = 0, len(data), FRAME_OVERHEAD
        while end - at >= FRAME_OVERHEAD:
            kind, channel, size = _read_frame(data, at)
            if kind == METHOD and quick is not None:
                after = quick(channel, data, at)
                if after > at:
                    at = after
                    continue
            stop = at + 7 + size
            if size > self.limit or stop >= end:
                self._check_size(kind, size)
                needed = size + FRAME_OVERHEAD
                break
            payload = data[at + 7 : stop]
            if data[stop] != FRAME_END:
                marker = f"{{invalid_frame_end_marker,{data[stop]}}}"
                raise MalformedFrame(kind, payload, marker, "a frame that does not end as one")
            wish = take(kind, channel, payload)
            if wish is not None:
                return data[at if wish is LATER else stop + 1 :]
            at = stop + 1
        if at < end:
            self._parts = [data[at:]]
            self._missing = needed - (end - at)
        return b""

    def _check_size(self, kind: int, size: int) -> None:
        if size > self.limit:
            raise MalformedFrame(
                kind,
                b"",
                f"{{frame_too_large,{size},{self.limit - FRAME_OVERHEAD}}}",
                f"a frame of {size + FRAME_OVERHEAD} bytes, over the limit of {self.limit}",
            )


@dataclass(slots=True)
class Command:
    """A method, and its content if it has one."""

    channel: int
    method: MethodRecord
    header: bytes | None = None
    """The encoded properties; None for a method without content."""
    body: bytes | None = None
    """None also where bodies are not kept."""
    size: int = 0
    """Bytes of the body."""
    _properties: Properties | None = field(default=None, compare=False, repr=False)

    @property
    def properties(self) -> Properties | None:
        """The properties of the content. Raises SyntaxInvalid."""
        if self._properties is None and self.header is not None:
            self._properties = decode_properties(self.header)[0]
        return self._properties


@dataclass(slots=True)
class _Content:
    """A content that has not come whole."""

    command: Command
    parts: list[bytes] = field(default_factory=list)
    waiting: int = 0


class Contents:
    """Puts methods and the content that follows them together, for all channels."""

    __slots__ = ("_decode", "_keep_bodies", "waiting")

    def __init__(
        self, decode: Callable[[bytes], MethodRecord] = decode_method, *, keep_bodies: bool = True
    ) -> None:
        """`decode` makes methods of payloads. Bodies may be only measured."""
        self._decode = decode
        self._keep_bodies = keep_bodies
        self.waiting: dict[int, _Content] = {}
        """What has not come whole, by channel."""

    def take(self, kind: int, channel: int, payload: bytes) -> Command | None:
        """Take a frame; the method that is whole with it. Raises AMQPError."""
        if kind == METHOD:
            self.waiting.pop(channel, None)
            if len(payload) < 4:
                raise FrameInvalid(f"a method on channel {channel} is too short")
            command = Command(channel, self._decode(payload))
            if not isinstance(command.method, CARRIERS):
                return command
            self.waiting[channel] = _Content(command)
        elif kind in (HEADER, BODY):
            content = self.waiting.get(channel)
            if content is None:
                raise UnexpectedFrame(f"content without a method on channel {channel}")
            (self._header if kind == HEADER else self._body)(content, payload)
            if not content.waiting:
                del self.waiting[channel]
                if self._keep_bodies:
                    content.command.body = b"".join(content.parts)
                return content.command
        elif kind != HEARTBEAT:
            raise FrameInvalid(f"there is no frame of type {kind}")
        return None

    def _header(self, content: _Content, payload: bytes) -> None:
        command = content.command
        if len(payload) < HEADER_SIZE:
            raise FrameInvalid(f"a content header on channel {command.channel} is too short")
        command.size = content.waiting = _read_body_size(payload, 4)[0]
        command.header = payload[12:]

    def _body(self, content: _Content, payload: bytes) -> None:
        if content.command.header is None or len(payload) > content.waiting:
            raise FrameInvalid(
                f"a body on channel {content.command.channel} is longer than its header says"
            )
        content.waiting -= len(payload)
        if self._keep_bodies:
            content.parts.append(payload)


def shown(kind: int, payload: bytes, what: str = "") -> str:
    """A frame as RabbitMQ shows it in an error."""
    begin = "all octets" if len(payload) <= SHOWN else f"first {SHOWN} octets"
    octets = payload[:SHOWN]
    if octets and octets.isascii() and octets.decode().isprintable():
        text = '"' + octets.decode().replace("\\", "\\\\").replace('"', '\\"') + '"'
    else:
        text = ",".join(map(str, octets))
    return f"type {kind}, {begin} = <<{text}>>" + (f": {what}" if what else "")
