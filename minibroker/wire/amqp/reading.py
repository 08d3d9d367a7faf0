"""Splits a byte stream into frames, and assembles frames into methods with their content.

The server, the client, the recorder and the differential test all use this module. Source: AMQP
0-9-1 section 4.2.3 (frames) and section 4.2.6 (content).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from ...errors import FrameInvalid, UnexpectedFrame
from ..large_bodies import DiscardedBody, LargeBody
from ..properties import Properties
from .constants import BODY, FRAME_END, FRAME_OVERHEAD, HEADER, HEARTBEAT, METHOD
from .frames import Piece
from .property_list import decode_properties
from .spec import BasicDeliver, BasicGetOk, BasicPublish, BasicReturn, MethodRecord, decode_method

STOP = "stop"
"""Returned by a frame handler: this frame was handled; stop reading after it."""
LATER = "later"
"""Returned by a frame handler: this frame was not handled; stop reading before it."""
UNLIMITED = 1 << 32
CONTENT_METHODS = (BasicPublish, BasicDeliver, BasicReturn, BasicGetOk)
"""The methods that are followed by content."""
HEADER_SIZE = 14
"""Minimum size of a content header, in bytes."""
DIRECT_READ_SIZE = 64 << 10
"""Up to this many missing bytes of a frame, a copy costs less than a separate read."""
MAX_TRUSTED_SIZE = 1 << 20
"""One body of up to this many bytes at a time is allocated as soon as it is announced."""
MAX_SHOWN_OCTETS = 16
"""Maximum number of frame octets quoted in an error."""
_read_frame = struct.Struct(">BHI").unpack_from
_pack_frame = struct.Struct(">BHI").pack
_read_body_size = struct.Struct(">Q").unpack_from

type FrameHandler = Callable[[int, int, bytes], str | None]
"""Receives a frame's type, channel and payload, and returns `None`, `STOP` or `LATER`."""
type BodyHandler = Callable[[int, int, bytes, Sequence[Piece]], str | None]
"""A `FrameHandler` for body frames. Its payload is empty, and is followed by the pieces of the real
one. They are views of whole reads, so the handler must not keep them.
"""
type FastPath = Callable[[int, bytes, int], int]
"""Handles frequent methods without slicing out their frames. Receives the channel, the data and the
offset of a possibly incomplete method frame; returns the offset after the bytes it handled. With a
`BodyHandler`, it is also offered the body frames.
"""


class MalformedFrame(FrameInvalid):
    """Bytes that are not a valid frame.

    The reply text quotes some of the bytes, as RabbitMQ's does. `description` explains the problem
    without them.
    """

    def __init__(self, kind: int, payload: bytes, rabbitmq: str, description: str) -> None:
        super().__init__(describe_frame(kind, payload, rabbitmq))
        known = kind in (METHOD, HEADER, BODY, HEARTBEAT)
        self.description = description if known else f"unknown AMQP 0-9-1 frame type {kind}"


class FrameReader:
    """An incremental frame parser for one direction of a connection. Not thread-safe."""

    __slots__ = ("_body_handler", "_direct", "_fast_path", "_handler", "_parts", "limit", "missing")

    def __init__(
        self,
        handler: FrameHandler,
        fast_path: FastPath | None = None,
        limit: int = UNLIMITED,
        body_handler: BodyHandler | None = None,
    ) -> None:
        self._handler = handler
        self._fast_path = fast_path
        self._body_handler = body_handler
        self.limit = limit
        """Maximum accepted frame size, in bytes."""
        self._parts: list[Piece] = []
        self.missing = 0
        """Bytes needed to complete the buffered frame or its header; 0 if nothing is buffered."""
        self._direct: tuple[int, LargeBody] | None = None
        """The channel and the body of the last `direct_buffer`."""

    def clear(self) -> None:
        """Discard the buffered partial frame."""
        self._parts, self.missing, self._direct = [], 0, None

    def direct_buffer(self, body_of: Callable[[int], LargeBody | None]) -> memoryview | None:
        """Return a buffer into which the rest of a large body frame can be read without a copy.

        `body_of` returns the body that a channel is receiving, or `None` to decline. The bytes that
        go into the body are removed from the buffered frame, so `read` can continue at any point.
        The handler always receives the frame's end, even if no payload is left in it.

        Returns `None` if the next bytes must be passed to `read`. The caller must not keep the
        buffer; see `LargeBody.next_buffer`.
        """
        if self.missing <= DIRECT_READ_SIZE:
            return None
        kind, channel, size = _read_frame(self._parts[0])
        body = body_of(channel) if kind == BODY else None
        if body is None or size > body.remaining:
            return None
        for piece in self._parts[0][7:], *self._parts[1:]:
            body.add(piece)
        self._expect_body(channel, self.missing - 1)
        if not body.allocated:
            return None
        self._direct = channel, body
        return body.next_buffer(self.missing - 1)

    def direct_buffer_updated(self, size: int) -> None:
        """Account for `size` bytes that were read into the buffer from `direct_buffer`."""
        if self._direct is not None:  # otherwise the reader was cleared during the read
            (channel, body), self._direct = self._direct, None
            body.remaining -= size
            self._expect_body(channel, self.missing - 1 - size)

    def _expect_body(self, channel: int, size: int) -> None:
        self._parts, self.missing = [_pack_frame(BODY, channel, size)], size + 1

    def read(self, data: bytes) -> bytes:
        """Pass all complete frames to the handler, and buffer a trailing partial frame.

        Returns the unread bytes if the handler stopped early. Raises `MalformedFrame` and any error
        from the handlers.
        """
        at = 0
        while self.missing:
            start, at = at, at + self.missing
            if at > len(data):
                self._parts.append(memoryview(data)[start:] if start else data)
                self.missing = at - len(data)
                return b""
            rest = self._read_buffered(memoryview(data)[start:at])
            if rest is not None:
                return rest + data[at:]
        return self._read_frames(data, at, self._fast_path) or b""

    def _read_buffered(self, last: memoryview) -> bytes | None:
        """Complete the buffered frame or its header, and return a result like `_read_frames`."""
        first, *middle = self._parts
        self.clear()
        if self._body_handler and len(first) >= 7 and last[-1] == FRAME_END:
            kind, channel, size = _read_frame(first)
            pieces = first[7:], *middle, last[:-1]
            if kind == BODY and size == sum(map(len, pieces)):
                action = self._body_handler(kind, channel, b"", pieces)
                if action is not LATER:
                    return None if action is None else b""
        return self._read_frames(b"".join((first, *middle, last)), 0, None)

    def _read_frames(self, data: bytes, at: int, fast_path: FastPath | None) -> bytes | None:
        """Handle the frames from offset `at`. Returns the unread bytes if a handler stops early."""
        end, needed = len(data), FRAME_OVERHEAD
        while end - at >= FRAME_OVERHEAD:
            kind, channel, size = _read_frame(data, at)
            if fast_path is not None and (kind == METHOD or (kind == BODY and self._body_handler)):
                after = fast_path(channel, data, at)
                if after > at:
                    at = after
                    continue
            stop = at + 7 + size
            if size > self.limit or stop >= end:
                self._check_size(kind, size)
                needed = size + FRAME_OVERHEAD
                break
            if data[stop] != FRAME_END:
                marker = f"{{invalid_frame_end_marker,{data[stop]}}}"
                payload = data[at + 7 : stop]
                raise MalformedFrame(kind, payload, marker, "frame has an invalid end marker")
            if kind == BODY and self._body_handler is not None:
                action = self._body_handler(kind, channel, b"", (memoryview(data)[at + 7 : stop],))
            else:
                action = self._handler(kind, channel, data[at + 7 : stop])
            if action is not None:
                return data[at if action is LATER else stop + 1 :]
            at = stop + 1
        if at < end:
            self._parts = [memoryview(data)[at:]]
            self.missing = needed - (end - at)
        return None

    def _check_size(self, kind: int, size: int) -> None:
        if size > self.limit:
            raise MalformedFrame(
                kind,
                b"",
                f"{{frame_too_large,{size},{self.limit - FRAME_OVERHEAD}}}",
                f"frame of {size + FRAME_OVERHEAD} bytes exceeds the limit of {self.limit}",
            )


@dataclass(slots=True)
class Command:
    """A method together with its content, if it has any."""

    channel: int
    method: MethodRecord
    header: bytes | None = None
    """The encoded properties; `None` for a method without content."""
    body: bytes | None = None
    """The body; `None` for a method without content, or if bodies are not kept."""
    size: int = 0
    """Body size in bytes."""
    _properties: Properties | None = field(default=None, compare=False, repr=False)

    @property
    def properties(self) -> Properties | None:
        """The decoded properties of the content. Raises `SyntaxInvalid` if they are malformed."""
        if self._properties is None and self.header is not None:
            self._properties = decode_properties(self.header)[0]
        return self._properties


@dataclass(slots=True)
class _Content:
    """A command whose content has not fully arrived."""

    command: Command
    body: LargeBody | None = None
    """`None` until the content header arrives."""


class CommandAssembler:
    """Assembles methods and their content frames into commands, across all channels."""

    __slots__ = ("_decode", "_keep_bodies", "waiting")

    def __init__(
        self, decode: Callable[[bytes], MethodRecord] = decode_method, *, keep_bodies: bool = True
    ) -> None:
        """Use `decode` for method payloads. With `keep_bodies=False`, only record body sizes."""
        self._decode = decode
        self._keep_bodies = keep_bodies
        self.waiting: dict[int, _Content] = {}
        """Incomplete commands, by channel number."""

    def body_of(self, channel: int) -> LargeBody | None:
        """Return the incomplete body that a channel is receiving, if any."""
        content = self.waiting.get(channel)
        return None if content is None else content.body

    def take(
        self, kind: int, channel: int, payload: bytes, pieces: Sequence[Piece] = ()
    ) -> Command | None:
        """Add a frame, and return the command that it completes, if any. Raises `AMQPError`.

        `pieces` is the payload of a body frame from a `BodyHandler`.
        """
        if kind == METHOD:
            self.waiting.pop(channel, None)
            if len(payload) < 4:
                raise FrameInvalid(f"a method on channel {channel} is too short")
            command = Command(channel, self._decode(payload))
            if not isinstance(command.method, CONTENT_METHODS):
                return command
            self.waiting[channel] = _Content(command)
        elif kind in (HEADER, BODY):
            content = self.waiting.get(channel)
            if content is None:
                raise UnexpectedFrame(f"content without a method on channel {channel}")
            if kind == HEADER:
                body = self._header(content, payload)
            else:
                body = self._body(content, pieces or (payload,))
            if not body.remaining:
                del self.waiting[channel]
                content.command.body = body.whole() if self._keep_bodies else None
                return content.command
        elif kind != HEARTBEAT:
            raise FrameInvalid(f"unknown frame type {kind}")
        return None

    def _header(self, content: _Content, payload: bytes) -> LargeBody:
        command = content.command
        if len(payload) < HEADER_SIZE:
            raise FrameInvalid(f"a content header on channel {command.channel} is too short")
        command.size = _read_body_size(payload, 4)[0]
        command.header = payload[12:]
        if self._keep_bodies:
            is_trusted = command.size <= MAX_TRUSTED_SIZE and len(self.waiting) == 1
            content.body = LargeBody(command.size, allocate=is_trusted)
        else:
            content.body = DiscardedBody(command.size)
        return content.body

    def _body(self, content: _Content, pieces: Sequence[Piece]) -> LargeBody:
        body = content.body
        if body is None or sum(map(len, pieces)) > body.remaining:
            raise FrameInvalid(
                f"a body on channel {content.command.channel} is longer than its header announced"
            )
        for piece in pieces:
            body.add(piece)
        return body


def describe_frame(kind: int, payload: bytes, problem: str = "") -> str:
    """Describe a frame in the format of RabbitMQ's frame errors."""
    begin = "all octets" if len(payload) <= MAX_SHOWN_OCTETS else f"first {MAX_SHOWN_OCTETS} octets"
    octets = payload[:MAX_SHOWN_OCTETS]
    if octets and octets.isascii() and octets.decode().isprintable():
        text = '"' + octets.decode().replace("\\", "\\\\").replace('"', '\\"') + '"'
    else:
        text = ",".join(map(str, octets))
    return f"type {kind}, {begin} = <<{text}>>" + (f": {problem}" if problem else "")
