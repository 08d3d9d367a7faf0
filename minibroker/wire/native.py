"""The codec of MiniBroker's native protocol. Source: docs/reference/native-protocol.md.

A frame is a four-byte size followed by one msgpack array. Types that msgpack lacks are sent as an
extension that contains the AMQP encoding of the field. A timestamp, a decimal or a 16-bit integer
therefore keeps its type between AMQP clients and native clients.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Iterator, Mapping, Sequence, Sized
from datetime import datetime
from decimal import Decimal
from functools import cache, lru_cache
from io import BytesIO
from typing import Any

import msgpack

from ..errors import AMQPError, CommandInvalid, FrameInvalid, SyntaxInvalid
from .amqp.property_list import check_encodable
from .amqp.spec import BY_ID, LAYOUTS, BasicGet, ChannelFlow, ChannelFlowOk, MethodRecord
from .amqp.table import decode_table, encode_table
from .fields import FarTimestamp, short
from .properties import FIELDS, PLAIN, Properties
from .typed_values import TYPES_BY_LETTER

MAGIC = b"MiniBrk\x01"
"""The protocol header that both sides send first. The last byte is the version."""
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
BASIC_ACK, CHANNEL_FLOW_OK = 60 << 16 | 80, 20 << 16 | 21
"""The method numbers of a confirm and a receipt, which the server may send once per message."""
BRIDGE_SOURCE = "bridge_source"
"""The client property with which a bridge requests entry information with its deliveries."""
FRAME_MAX = 1 << 20
"""Maximum payload size in bytes, unless a lower one is negotiated."""
FRAME_MIN = 8192
"""The payload size in bytes that every peer must accept."""
LARGE_BODY_SIZE = 64 << 10
"""Bodies of at least this many bytes are sent in PART frames, which avoids copying them."""
RETAINED_FREE_MEMORY = 32 << 20
"""Bytes of freed memory that the allocator should keep for later large bodies."""
PREALLOCATION_FACTOR = 16
"""A large body gets its full buffer once that is at most this many times the bytes received."""
SHORT_ARRAY = 64
"""An array of up to this many elements is allocated without checking that they exist."""
SIZE = 4
_pack_size = struct.Struct(">I").pack
_read_size = struct.Struct(">I").unpack_from

# -- Values and properties


FIELD = 1
"""The msgpack extension type for one AMQP field value (0-9-1 section 4.2.5.5), letter first."""
NAME = b"\x01v"
"""The encoded field name "v", used to wrap a single value in a table."""
_TABLE_OR_NONE = dict, type(None)
_FIELDS = (datetime, Decimal, FarTimestamp, *TYPES_BY_LETTER.values())
_idle_packers: list[Any] = []
"""Packers for reuse, because each allocates a large buffer. A packer is removed while it is in use,
so that another thread or a signal handler takes a different one.
"""


def _to_packable(value: object) -> object:
    """Convert a value that msgpack cannot pack directly to one that it can."""
    if isinstance(value, _FIELDS):
        return msgpack.ExtType(FIELD, encode_table({"v": value})[len(NAME) + 4 :])
    if isinstance(value, tuple):
        return list(value)
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, bool | int):
        return int(value)  # this and the following cases unwrap subclasses
    if isinstance(value, float):
        return float(value)
    if isinstance(value, str):
        return str(value)
    if isinstance(value, bytes):
        return bytes(value)
    raise TypeError(
        f"{short.repr(value)} of type {type(value).__name__} is not an AMQP field value"
    )


def _from_extension(code: int, data: bytes) -> object:
    if code != FIELD:
        raise SyntaxInvalid(f"extension type {code} is not known")
    table, _ = decode_table(_pack_size(len(NAME) + len(data)) + NAME + data)
    if len(table) != 1:
        raise SyntaxInvalid(f"extension {short.repr(data)} is not one field")
    return table["v"]


def pack(value: object) -> bytes:
    """Encode a value as msgpack. Raises `TypeError` or `ValueError` if that is not possible."""
    try:
        packer = _idle_packers.pop()
    except IndexError:
        packer = msgpack.Packer(default=_to_packable, strict_types=True)
    try:
        data: bytes = packer.pack(value)
    except OverflowError:
        raise ValueError(f"{short.repr(value)} has a number that does not fit 64 bits") from None
    if len(data) < LARGE_BODY_SIZE:  # a packer's buffer never shrinks
        _idle_packers.append(packer)
    return data


class _ValueCounter:
    """Hooks for msgpack that count the decoded values, and stop at a limit."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._calls = self._elements = 0

    def _count(self, elements: int) -> None:
        # An array is reported only after its last element, so the calls stop a long one earlier.
        self._calls += 1
        self._elements += elements
        if self._calls > self._limit or self._elements > self._limit:
            raise SyntaxInvalid(f"a frame or its properties have more than {self._limit} values")

    def container(self, value: Sized) -> Sized:
        self._count(len(value))
        return value

    def extension(self, code: int, data: bytes) -> object:
        self._count(len(data) if data[:1] in {b"A", b"F"} else 0)
        return _from_extension(code, data)


def _unpack_carefully(data: bytes | memoryview, max_values: int) -> Any:
    # msgpack allocates each array with its declared length, at up to 1,024 levels of nesting.
    # Skipping allocates nothing, and fails unless the elements exist.
    unpacker = msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    unpacker.skip()
    if len(data) <= max_values:
        return msgpack.unpackb(data, ext_hook=_from_extension)
    counter = _ValueCounter(max_values)
    return msgpack.unpackb(
        data, ext_hook=counter.extension, list_hook=counter.container, object_hook=counter.container
    )


def unpack(data: bytes | memoryview, max_values: int = sys.maxsize) -> Any:
    """Decode exactly one msgpack value, allocating memory in proportion to the input.

    Raises `SyntaxInvalid` for malformed data, or for more than `max_values` nested values.
    """
    if len(data) <= max_values:
        try:
            return msgpack.unpackb(data, ext_hook=_from_extension, max_array_len=SHORT_ARRAY)
        except ValueError:
            pass  # a longer array, or an error that recurs below
    try:
        return _unpack_carefully(data, max_values)
    except UnicodeDecodeError as error:
        raise SyntaxInvalid(f"text is not UTF-8: {error.object[:20]!r}") from None
    except (ValueError, msgpack.UnpackException) as error:
        text = str(error) or type(error).__name__
        raise SyntaxInvalid(f"not msgpack: {text[:100]}") from None


def _check(properties: Properties) -> None:
    """Raise if AMQP cannot encode the properties.

    Most pass a check that takes a quarter as long.
    """
    if not (properties.is_plain() and type(properties.headers) in _TABLE_OR_NONE):
        check_encodable(properties)


def pack_properties(properties: Properties) -> bytes:
    """Encode properties for the native protocol, and cache the result on the instance.

    Raises the errors of `wire.amqp.encode_properties`.
    """
    data = properties.packed
    if data is None:
        if not properties.checked:
            _check(properties)
        values = properties.as_dict()
        data = properties.packed = pack(values) if values else b""
    return data


def unpack_properties(data: bytes, max_values: int = sys.maxsize) -> Properties:
    """Decode properties and cache the bytes on them.

    Raises `SyntaxInvalid`, naming the property.
    """
    if not data:
        return PLAIN
    values = unpack(data, max_values)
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


# -- Frames


def frame(payload: list[Any]) -> bytes:
    """Encode a payload as a frame. Raises the errors of `pack`."""
    data = pack(payload)
    return _pack_size(len(data)) + data


HEARTBEAT_FRAME = frame([HEARTBEAT, 0])


def part_frames(channel: int, body: bytes, max_part: int) -> Iterator[bytes | memoryview]:
    """Yield PART frames of at most `max_part` bytes, as alternating headers and body slices."""
    view = memoryview(body)
    head = b"\x93" + bytes((PART,)) + pack(channel) + b"\xc6"
    for at in range(0, len(body), max_part):
        piece = view[at : at + max_part]
        yield _pack_size(len(head) + SIZE + len(piece)) + head + _pack_size(len(piece))
        yield piece


def coalesce(pieces: list[bytes | memoryview]) -> Iterator[bytes | memoryview]:
    """Join runs of small chunks, and yield large chunks unchanged to avoid copying them."""
    small: list[bytes | memoryview] = []
    for piece in pieces:
        if len(piece) < LARGE_BODY_SIZE:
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
    """Make the allocator keep the memory of large bodies for reuse.

    glibc returns free memory to the operating system once it exceeds twice the size of the largest
    block freed so far (mallopt(3), M_MMAP_THRESHOLD). Every page of the next body then causes a
    page fault. Freeing one large block raises that threshold. Its pages are never touched.
    Calling `mallopt` would require ctypes, and would fix the threshold for the whole program.
    """
    bytes(RETAINED_FREE_MEMORY // 2)


class _Buffer(BytesIO):
    """A `BytesIO` that can be garbage-collected while a view of it exists, as in a traceback."""

    __slots__ = ()

    def __del__(self) -> None:
        """Do not call `close`, which would raise `BufferError`."""


class LargeBody:
    """A body that arrives in parts. It is assembled in its final buffer."""

    __slots__ = ("_buffer", "allocated", "remaining", "size")

    def __init__(self, size: int, allocate: bool = False) -> None:
        """With `allocate`, trust the announced size and allocate the final buffer immediately."""
        if size >= LARGE_BODY_SIZE:
            _reuse_large_blocks()
        self.size = size
        self.remaining = size
        """Bytes not yet received."""
        self.allocated = allocate
        """Whether the buffer has its final size."""
        self._buffer = _Buffer(bytes(size if allocate else 0))

    def add(self, part: bytes | memoryview) -> None:
        """Append the next part, which must not be longer than `remaining`.

        The final buffer is not allocated on the strength of the announced size alone.
        """
        at, size = self.size - self.remaining, len(part)
        if self.allocated:
            self._buffer.getbuffer()[at : at + size] = part
        elif (at + size) * PREALLOCATION_FACTOR >= self.size:
            self.next_buffer(size)[:] = part
        else:
            self._buffer.write(part)
        self.remaining -= size

    def next_buffer(self, size: int) -> memoryview:
        """Return a writable view of the next `size` bytes at most.

        Do not keep the view: it would make `whole` copy the body.
        """
        at = self.size - self.remaining
        if not self.allocated:
            start, self._buffer = self._buffer.getvalue(), _Buffer(bytes(self.size))
            self._buffer.getbuffer()[:at] = start
            self.allocated = True
        return self._buffer.getbuffer()[at : at + size]

    def whole(self) -> bytes:
        """Return the complete body. Call this once `remaining` is 0."""
        return self._buffer.getvalue()


def _part_head(data: bytes, at: int) -> tuple[int, int, int] | None:
    """Return the channel, size and data offset of the payload at `at` if it is a PART."""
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
    """An incremental parser that splits a byte stream into payloads.

    It tracks the bytes missing from a partial frame, so that each frame is joined only once. A
    large PART is not buffered: each read yields a smaller PART with the bytes that have arrived.
    """

    __slots__ = ("_missing", "_parts", "failure", "limit", "max_values", "part")

    def __init__(self, limit: int, max_values: int = sys.maxsize) -> None:
        self.limit = limit
        """Maximum accepted payload size, in bytes."""
        self.max_values = max_values
        """Maximum accepted number of values in a payload."""
        self._parts: list[bytes] = []
        self._missing = 0
        self.part = (0, 0)
        """The channel and the remaining byte count of the PART being streamed."""
        self.failure: AMQPError | None = None
        """The error found after the payloads that `feed` last returned. It stops
        further parsing.
        """

    @property
    def is_between_parts(self) -> bool:
        """Whether the next bytes are ordinary frames: no PART is streaming, and no error."""
        return not (self.part[1] or self.failure is not None)

    def advance_part(self, size: int) -> None:
        """Account for `size` bytes of the current PART that were read straight into place."""
        channel, left = self.part
        self.part = channel, left - size

    def feed(self, data: bytes) -> list[list[Any]]:
        """Return the payloads completed by `data`.

        Each is a list that starts with kind and channel.

        Raises `FrameInvalid` for an oversized frame, and `SyntaxInvalid` for a malformed payload.
        If valid payloads precede the error, they are returned and the error is stored in `failure`.
        """
        if self.failure is not None:
            raise self.failure
        payloads: list[list[Any]] = []
        if self.part[1]:
            data = self._continue_part(data, payloads)
        if self._parts:
            data = self.joined(data)
        if not data:
            return payloads
        try:
            at = self._read_complete(data, payloads)
        except AMQPError as error:
            if not payloads:
                raise
            self.failure = error
            return payloads
        if at < len(data):
            self._parts = [data[at:]]
        return payloads

    def joined(self, data: bytes) -> bytes:
        """Prepend the buffered partial frame to `data`, or return `b""` if still incomplete.

        Do not call this while a PART is being streamed.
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

    def _continue_part(self, data: bytes, payloads: list[list[Any]]) -> bytes:
        """Emit the next bytes of the current PART, and return the data that follows it."""
        channel, left = self.part
        piece = data[:left]
        self.part = (channel, left - len(piece))
        payloads.append([PART, channel, piece])
        return data[left:]

    def _read_complete(self, data: bytes, payloads: list[list[Any]]) -> int:
        at, end = 0, len(data)
        view = memoryview(data)
        while end - at >= SIZE:
            (size,) = _read_size(data, at)
            if size > self.limit:
                raise FrameInvalid(f"frame of {size} bytes exceeds the limit of {self.limit}")
            stop = at + SIZE + size
            if stop > end:
                found = _part_head(data, at + SIZE) if size >= LARGE_BODY_SIZE else None
                if found is not None and found[2] + found[1] == stop and found[2] < end:
                    self.part = (found[0], stop - end)
                    payloads.append([PART, found[0], data[found[2] :]])
                    return end
                self._missing = stop - end
                return at
            payload = unpack(view[at + SIZE : stop], self.max_values)
            if type(payload) is not list or len(payload) < 2:
                raise SyntaxInvalid(
                    "payload is not an array that starts with kind and channel: "
                    f"{short.repr(payload)}"
                )
            payloads.append(payload)
            at = stop
        self._missing = SIZE - (end - at)
        return at


# -- AMQP 0-9-1 methods, encoded as their IDs followed by their fields


def method_frame(channel: int, method: MethodRecord) -> bytes:
    """Encode a METHOD frame. Raises `TypeError` or `ValueError`, naming the invalid value."""
    class_id, method_id, layout = LAYOUTS[type(method)]
    fields = list(method)
    layout.check(fields)
    return frame([METHOD, channel, class_id << 16 | method_id, *fields])


@lru_cache(maxsize=256, typed=True)
def cached_method_frame(channel: int, method: BasicGet | ChannelFlow | ChannelFlowOk) -> bytes:
    """Encode a METHOD frame that is sent repeatedly with the same fields."""
    return method_frame(channel, method)


def method_of(number: object, fields: Sequence[Any]) -> MethodRecord:
    """Build a method record from the method number and fields of a METHOD frame.

    Raises `CommandInvalid` for an unknown method, and `SyntaxInvalid` for an invalid field.
    """
    if type(number) is not int or not 0 <= number < 1 << 32:
        raise SyntaxInvalid(f"{short.repr(number)} is not a valid method number")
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
