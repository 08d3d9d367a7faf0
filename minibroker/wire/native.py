"""MiniBroker's own protocol as bytes. Source: docs/native-protocol.md.

A frame is four bytes of size and one msgpack array. What msgpack lacks is an extension: the field
as AMQP encodes it. So a timestamp, a decimal, or a number of 16 bits goes from an AMQP client to a
native one and back without becoming something else.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from decimal import Decimal
from functools import cache
from io import BytesIO
from typing import Any

import msgpack

from ..errors import AMQPError, CommandInvalid, FrameInvalid, SyntaxInvalid
from .amqp.property_list import refuse
from .amqp.spec import BY_ID, LAYOUTS, MethodRecord
from .amqp.table import decode_table, encode_table
from .fields import FarTimestamp, short
from .lettered import LETTERED
from .properties import FIELDS, PLAIN, Properties

MAGIC = b"MiniBrk\x01"
"""What both sides send first; the last byte is the version."""
HELLO = 0
LOGIN = 1
OPEN = 2
HEARTBEAT = 3
METHOD = 4
PUBLISH = 5
DELIVER = 6
ACK = 7
RETURN = 8
GOT = 9
PART = 10
CREDIT = 11
FRAME_MAX = 1 << 20
"""Bytes of a frame's payload, unless something less was agreed upon."""
FRAME_MIN = 8192
"""Bytes of a payload that every side takes."""
BULK = 64 << 10
"""Bytes of a body from which on it is sent in parts, which nobody has to copy."""
REUSED = 32 << 20
"""Bytes of freed bodies that a process keeps for the next ones."""
SIZE = 4
_pack_size = struct.Struct(">I").pack
_read_size = struct.Struct(">I").unpack_from

# -- values and properties


FIELD = 1
"""The extension type: one field in AMQP's encoding (0-9-1 section 4.2.5.5), its letter first."""
NAME = b"\x01v"
"""A field's name, as it stands in a table."""
_TABLE_OR_NONE = dict, type(None)
_FIELDS = (datetime, Decimal, FarTimestamp, *LETTERED.values())


def _extended(value: object) -> object:
    """What msgpack can pack instead of a value of a type that it does not have."""
    if isinstance(value, _FIELDS):
        return msgpack.ExtType(FIELD, encode_table({"v": value})[len(NAME) + 4 :])
    if isinstance(value, tuple):
        return list(value)
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, bool | int):
        return int(value)  # a subclass, as are these
    if isinstance(value, float):
        return float(value)
    if isinstance(value, str):
        return str(value)
    if isinstance(value, bytes):
        return bytes(value)
    raise TypeError(f"{short.repr(value)} of type {type(value).__name__} is no AMQP field value")


def _restored(code: int, data: bytes) -> object:
    if code != FIELD:
        raise SyntaxInvalid(f"extension type {code} is not known")
    table, _ = decode_table(_pack_size(len(NAME) + len(data)) + NAME + data)
    if len(table) != 1:
        raise SyntaxInvalid(f"extension {data!r} is not one field")
    return table["v"]


def pack(value: object) -> bytes:
    """A value as bytes. Raises TypeError or ValueError for what cannot be carried."""
    packer = msgpack.Packer(default=_extended, strict_types=True)
    try:
        data: bytes = packer.pack(value)
    except OverflowError:
        raise ValueError(f"{short.repr(value)} has a number that does not fit 64 bits") from None
    return data


def unpack(data: bytes | memoryview) -> Any:
    """The value of bytes that are all of it. Raises SyntaxInvalid for what is none.

    Nothing larger is made than the bytes say: what claims to be longer than they are is refused.
    """
    try:
        return msgpack.unpackb(data, ext_hook=_restored)
    except UnicodeDecodeError as error:
        raise SyntaxInvalid(f"text is not UTF-8: {error.object[:20]!r}") from None
    except (ValueError, msgpack.UnpackException) as error:
        text = str(error) or type(error).__name__
        raise SyntaxInvalid(f"not msgpack: {text[:100]}") from None


def _check(properties: Properties) -> None:
    """Raise what AMQP cannot carry. Most properties pass by a look, in a quarter of the time."""
    if not (properties.is_plain() and type(properties.headers) in _TABLE_OR_NONE):
        refuse(properties)


def pack_properties(properties: Properties) -> bytes:
    """The properties as the native protocol carries them, made once for all who get them.

    Raises as `wire.amqp.encode_properties`.
    """
    data = properties.packed
    if data is None:
        _check(properties)
        values = properties.as_dict()
        data = properties.packed = pack(values) if values else b""
    return data


def unpack_properties(data: bytes) -> Properties:
    """The properties of bytes, which they keep. Raises SyntaxInvalid that names the property."""
    if not data:
        return PLAIN
    values = unpack(data)
    if type(values) is not dict:
        raise SyntaxInvalid(f"properties are not a map: {short.repr(values)}")
    try:
        properties = Properties(**values)
        _check(properties)
    except (TypeError, ValueError) as error:
        unknown = [name for name in values if name not in FIELDS]
        text = f"property {short.repr(unknown[0])} is not known" if unknown else str(error)
        raise SyntaxInvalid(text) from None
    properties.packed, properties.checked = data, True
    return properties


# -- frames


def frame(payload: list[Any]) -> bytes:
    """A frame. Raises as `pack`."""
    data = pack(payload)
    return _pack_size(len(data)) + data


HEARTBEAT_FRAME = frame([HEARTBEAT, 0])


def part_frames(channel: int, body: bytes, most: int) -> Iterator[bytes | memoryview]:
    """The frames of a body in parts of at most `most` bytes: heads, and pieces of the body."""
    view = memoryview(body)
    head = b"\x93" + bytes((PART,)) + pack(channel) + b"\xc6"
    for at in range(0, len(body), most):
        piece = view[at : at + most]
        yield _pack_size(len(head) + SIZE + len(piece)) + head + _pack_size(len(piece))
        yield piece


def grouped(pieces: list[bytes | memoryview]) -> Iterator[bytes | memoryview]:
    """The same bytes in few pieces: small ones are joined, large ones stay as they are."""
    small: list[bytes | memoryview] = []
    for piece in pieces:
        if len(piece) < BULK:
            small.append(piece)
            continue
        if small:
            yield b"".join(small)
            small = []
        yield piece
    if small:
        yield b"".join(small)


@cache
def _reuse_large_blocks() -> None:
    """Let the allocator keep the memory of large bodies for the next ones.

    glibc gives free memory back to the system from twice the size of the largest block that it has
    freed so far (mallopt(3), M_MMAP_THRESHOLD). Each page of the next body is a fault then. So one
    large block is freed, once; nobody touches its pages.
    """
    bytes(REUSED // 2)


class LongBody:
    """A body that comes in parts. It lies where it stays from the beginning, and is not copied."""

    __slots__ = ("_buffer", "size", "waiting")

    def __init__(self, size: int) -> None:
        _reuse_large_blocks()
        self.size = size
        self.waiting = size
        """Bytes that have not come."""
        self._buffer = BytesIO(bytes(size))

    def add(self, part: bytes) -> None:
        """The next bytes, no more than are waited for."""
        self.room(len(part))[:] = part
        self.waiting -= len(part)

    def room(self, size: int) -> memoryview:
        """Where the next bytes go, at most so many. Not to be kept: it could not be collected."""
        at = self.size - self.waiting
        return self._buffer.getbuffer()[at : at + size]

    def whole(self) -> bytes:
        """All of it, once nothing is waited for."""
        return self._buffer.getvalue()


def _part_head(data: bytes, at: int) -> tuple[int, int, int] | None:
    """Channel, size and start of the bytes of a PART whose payload begins at `at`, if it is one."""
    head = data[at : at + 10]
    if len(head) < 10 or head[:2] != b"\x93\x0a":
        return None
    if head[2] < 0x80:
        channel, behind = head[2], 3
    elif head[2] == 0xCC:
        channel, behind = head[3], 4
    elif head[2] == 0xCD:
        channel, behind = head[3] << 8 | head[4], 5
    else:
        return None
    if head[behind] != 0xC6:
        return None
    return channel, _read_size(head, behind + 1)[0], at + behind + 5


class Reader:
    """Cuts bytes into payloads. What is missing of one is counted, so that it is joined once.

    A long PART is given on as it comes, in as many parts as its bytes come in.
    """

    __slots__ = ("_missing", "_parts", "failure", "limit", "part")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        """Bytes of a payload that are taken."""
        self._parts: list[bytes] = []
        self._missing = 0
        self.part = (0, 0)
        """The channel of a PART of which so many bytes are still to come."""
        self.failure: AMQPError | None = None
        """What is wrong behind the payloads that `feed` returned last; nothing more is read."""

    @property
    def is_between(self) -> bool:
        """Whether the next bytes are those of frames, and not of a PART that is coming."""
        return not (self.part[1] or self.failure is not None)

    def passed(self, size: int) -> None:
        """So many bytes of the PART have come, and are where they belong."""
        channel, left = self.part
        self.part = channel, left - size

    def feed(self, data: bytes) -> list[list[Any]]:
        """The payloads that are whole now, each a list of at least two, a kind and a channel.

        Raises FrameInvalid for a size over the limit, SyntaxInvalid for what is no payload; where
        payloads come before that, these are returned, and `failure` is what comes next.
        """
        if self.failure is not None:
            raise self.failure
        payloads: list[list[Any]] = []
        if self.part[1]:
            data = self._go_on(data, payloads)
        data = self.joined(data)
        if not data:
            return payloads
        try:
            at = self._whole(data, payloads)
        except AMQPError as error:
            if not payloads:
                raise
            self.failure = error
            return payloads
        if at < len(data):
            self._parts = [data[at:]]
        return payloads

    def joined(self, data: bytes) -> bytes:
        """The next bytes behind the beginning of a frame that is kept; nothing while that is not
        whole. Not for those of a PART.
        """
        if not self._parts:
            return data
        self._parts.append(data)
        self._missing -= len(data)
        if self._missing > 0:
            return b""
        data = b"".join(self._parts)
        self._parts = []
        return data

    def _go_on(self, data: bytes, payloads: list[list[Any]]) -> bytes:
        """The next bytes of a PART; what comes behind it."""
        channel, left = self.part
        piece = data[:left]
        self.part = (channel, left - len(piece))
        payloads.append([PART, channel, piece])
        return data[left:]

    def _whole(self, data: bytes, payloads: list[list[Any]]) -> int:
        at, end = 0, len(data)
        view = memoryview(data)
        while end - at >= SIZE:
            (size,) = _read_size(data, at)
            if size > self.limit:
                raise FrameInvalid(f"frame of {size} bytes is over the limit of {self.limit}")
            stop = at + SIZE + size
            if stop > end:
                found = _part_head(data, at + SIZE) if size >= BULK else None
                if found is not None and found[2] + found[1] == stop and found[2] < end:
                    self.part = (found[0], stop - end)
                    payloads.append([PART, found[0], data[found[2] :]])
                    return end
                self._missing = stop - end
                return at
            payload = unpack(view[at + SIZE : stop])
            if type(payload) is not list or len(payload) < 2:
                raise SyntaxInvalid(f"no array of kind and channel: {short.repr(payload)}")
            payloads.append(payload)
            at = stop
        self._missing = SIZE - (end - at)
        return at


# -- the methods of AMQP 0-9-1: their ids, and their fields in order


def method_frame(channel: int, method: MethodRecord) -> bytes:
    """The frame of a method. Raises TypeError or ValueError that names a value."""
    class_id, method_id, layout = LAYOUTS[type(method)]
    fields = list(method)
    layout.check(fields)
    return frame([METHOD, channel, class_id << 16 | method_id, *fields])


def method_of(number: object, fields: Sequence[Any]) -> MethodRecord:
    """The method of a frame's number and fields.

    Raises CommandInvalid for one that there is not, SyntaxInvalid that names a wrong field.
    """
    if type(number) is not int or not 0 <= number < 1 << 32:
        raise SyntaxInvalid(f"{short.repr(number)} is no number of a method")
    record = BY_ID.get((number >> 16, number & 0xFFFF))
    if record is None:
        raise CommandInvalid(f"unknown method {number >> 16}.{number & 0xFFFF}")
    layout = LAYOUTS[record][2]
    if len(fields) != len(layout.domains):
        name = record.__name__
        raise SyntaxInvalid(f"{name} has {len(layout.domains)} fields, not {len(fields)}")
    try:
        layout.check(fields)
    except (TypeError, ValueError) as error:
        raise SyntaxInvalid(f"{record.__name__}: {error}") from None
    return record(*fields)
