"""The lists of AMQP 1.0 whose places have names: what frames ask for, and the parts of a message.

A field that is None is absent. Source: AMQP 1.0 parts 2 (transport), 3 (messaging), 5 (security).
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import Any, ClassVar, TypeAlias, TypeVar, cast, dataclass_transform

from ...errors import SyntaxInvalid
from ..lettered import UnsignedByte, UnsignedInt, UnsignedShort
from .values import Described, Symbol, Timestamp, UnsignedLong, decode, encode

Ubyte: TypeAlias = int | None
Ushort: TypeAlias = int | None
Uint: TypeAlias = int | None
Ulong: TypeAlias = int | None
Time: TypeAlias = int | None
Name: TypeAlias = str | None
"""A symbol."""
Text: TypeAlias = str | None
Binary: TypeAlias = bytes | None
Flag: TypeAlias = bool | None
Map: TypeAlias = dict[Any, Any] | None
Names: TypeAlias = list[str] | str | None
"""One symbol, or an array of them."""

_KINDS: dict[str, tuple[type | tuple[type, ...], Callable[[Any], Any]]] = {
    "Ubyte": (int, UnsignedByte),
    "Ushort": (int, UnsignedShort),
    "Uint": (int, UnsignedInt),
    "Ulong": (int, UnsignedLong),
    "Time": (int, Timestamp),
    "Name": (str, Symbol),
    "Text": (str, str),
    "Binary": (bytes, bytes),
    "Flag": (bool, bool),
    "Map": (dict, dict),
    "Names": ((list, str), lambda value: value),
    "Any": (object, lambda value: value.described() if isinstance(value, Record) else value),
}
"""By the annotation of a field what may come in it, and the type in which it is sent."""
_RANGES: dict[object, range] = {
    UnsignedByte: range(1 << 8),
    UnsignedShort: range(1 << 16),
    UnsignedInt: range(1 << 32),
    UnsignedLong: range(1 << 64),
    Timestamp: range(-(1 << 63), 1 << 63),
}


class Record:
    """A described list. The annotations of its fields say in which types they are sent."""

    __slots__ = ()

    code: ClassVar[int]
    """The descriptor."""
    layout: ClassVar[tuple[tuple[str, Any, Callable[[Any], Any]], ...]]

    def described(self) -> Described:
        """The record as a value."""
        values = [
            None if (value := getattr(self, name)) is None else kind(value)
            for name, _, kind in self.layout
        ]
        while values and values[-1] is None:
            values.pop()
        return Described(UnsignedLong(self.code), values)

    def encoded(self) -> bytes:
        """The record as bytes."""
        return encode(self.described())


RECORDS: dict[object, type[Record]] = {}
"""By descriptor, as a number and as a symbol."""
Made = TypeVar("Made", bound=Record)
FITTING = 1000
_fitting: set[tuple[type, ...]] = set()
"""Records and the types of their values, once they were found right: they repeat."""


@dataclass_transform()
def _record(code: int, symbol: str) -> Callable[[type[Made]], type[Made]]:
    def enter(plain: type[Made]) -> type[Made]:
        made = dataclass(slots=True, eq=True)(plain)
        made.code = code
        made.layout = tuple((field.name, *_KINDS[str(field.type)]) for field in fields(made))  # type: ignore[arg-type]  # it is a dataclass
        RECORDS[code] = RECORDS[symbol] = made
        return made

    return enter


def decoded(data: bytes, at: int = 0) -> tuple[Record, int]:
    """The record at an offset, and the offset behind it. Raises SyntaxInvalid."""
    value, end = decode(data, at)
    return record_of(value), end


def record_of(value: object) -> Record:
    """The record that a described list is. Raises SyntaxInvalid."""
    kind = RECORDS.get(value.descriptor) if isinstance(value, Described) else None
    if kind is None:
        raise SyntaxInvalid(f"{value!r:.100} is nothing that AMQP 1.0 knows")
    items = cast("Described", value).value
    if not isinstance(items, list) or len(items) > len(kind.layout):
        name = kind.__name__.lower()
        raise SyntaxInvalid(f"{name} is no list of at most {len(kind.layout)} fields")
    types = (kind, *map(type, items))
    if types not in _fitting and _check(kind, items) and len(_fitting) < FITTING:
        _fitting.add(types)
    return kind(*items)


def _check(kind: type[Record], items: list[Any]) -> bool:
    """Raise SyntaxInvalid for what its field cannot hold. Whether the types alone said that."""
    by_types = True
    for item, (field, accepted, sent) in zip(items, kind.layout, strict=False):
        fits = item is None or isinstance(item, accepted)
        if accepted is int and isinstance(item, int) and type(item) is not sent:
            fits, by_types = int(item) in _RANGES[sent], False
        if not fits:
            raise SyntaxInvalid(f"{field} of {kind.__name__.lower()} may not be {item!r:.100}")
    return by_types


# -- the connection


@_record(0x10, "amqp:open:list")
class Open(Record):
    """The connection begins."""

    container_id: Text = None
    hostname: Text = None
    max_frame_size: Uint = None
    channel_max: Ushort = None
    idle_time_out: Uint = None
    outgoing_locales: Names = None
    incoming_locales: Names = None
    offered_capabilities: Names = None
    desired_capabilities: Names = None
    properties: Map = None


@_record(0x11, "amqp:begin:list")
class Begin(Record):
    """A session begins."""

    remote_channel: Ushort = None
    next_outgoing_id: Uint = None
    incoming_window: Uint = None
    outgoing_window: Uint = None
    handle_max: Uint = None
    offered_capabilities: Names = None
    desired_capabilities: Names = None
    properties: Map = None


@_record(0x12, "amqp:attach:list")
class Attach(Record):
    """A link begins."""

    name: Text = None
    handle: Uint = None
    role: Flag = None
    """True: who sends this is the receiver."""
    snd_settle_mode: Ubyte = None
    rcv_settle_mode: Ubyte = None
    source: Any = None
    target: Any = None
    unsettled: Map = None
    incomplete_unsettled: Flag = None
    initial_delivery_count: Uint = None
    max_message_size: Ulong = None
    offered_capabilities: Names = None
    desired_capabilities: Names = None
    properties: Map = None


@_record(0x13, "amqp:flow:list")
class Flow(Record):
    """How much may be sent, in a session and on a link."""

    next_incoming_id: Uint = None
    incoming_window: Uint = None
    next_outgoing_id: Uint = None
    outgoing_window: Uint = None
    handle: Uint = None
    delivery_count: Uint = None
    link_credit: Uint = None
    available: Uint = None
    drain: Flag = None
    echo: Flag = None
    properties: Map = None


@_record(0x14, "amqp:transfer:list")
class Transfer(Record):
    """A message, or a piece of one: its bytes follow."""

    handle: Uint = None
    delivery_id: Uint = None
    delivery_tag: Binary = None
    message_format: Uint = None
    settled: Flag = None
    more: Flag = None
    rcv_settle_mode: Ubyte = None
    state: Any = None
    resume: Flag = None
    aborted: Flag = None
    batchable: Flag = None


@_record(0x15, "amqp:disposition:list")
class Disposition(Record):
    """What became of deliveries."""

    role: Flag = None
    first: Uint = None
    last: Uint = None
    settled: Flag = None
    state: Any = None
    batchable: Flag = None


@_record(0x16, "amqp:detach:list")
class Detach(Record):
    """A link ends."""

    handle: Uint = None
    closed: Flag = None
    error: Any = None


@_record(0x17, "amqp:end:list")
class End(Record):
    """A session ends."""

    error: Any = None


@_record(0x18, "amqp:close:list")
class Close(Record):
    """The connection ends."""

    error: Any = None


@_record(0x1D, "amqp:error:list")
class Error(Record):
    """Why something ended."""

    condition: Name = None
    description: Text = None
    info: Map = None


# -- logging in


@_record(0x40, "amqp:sasl-mechanisms:list")
class SaslMechanisms(Record):
    """How one may log in."""

    sasl_server_mechanisms: Names = None


@_record(0x41, "amqp:sasl-init:list")
class SaslInit(Record):
    """How a client logs in."""

    mechanism: Name = None
    initial_response: Binary = None
    hostname: Text = None


@_record(0x43, "amqp:sasl-response:list")
class SaslResponse(Record):
    """What a client says to a challenge."""

    response: Binary = None


@_record(0x44, "amqp:sasl-outcome:list")
class SaslOutcome(Record):
    """Whether a client is logged in: 0, or 1 for a wrong name or password."""

    outcome: Ubyte = None
    additional_data: Binary = None


# -- what becomes of a message


@_record(0x23, "amqp:received:list")
class Received(Record):
    """A part of it is there."""

    section_number: Uint = None
    section_offset: Ulong = None


@_record(0x24, "amqp:accepted:list")
class Accepted(Record):
    """It is done with."""


@_record(0x25, "amqp:rejected:list")
class Rejected(Record):
    """It is invalid."""

    error: Any = None


@_record(0x26, "amqp:released:list")
class Released(Record):
    """Nothing was done with it."""


@_record(0x27, "amqp:modified:list")
class Modified(Record):
    """It goes back changed."""

    delivery_failed: Flag = None
    undeliverable_here: Flag = None
    message_annotations: Map = None


# -- the ends of a link


@_record(0x28, "amqp:source:list")
class Source(Record):
    """Where messages come from."""

    address: Any = None
    durable: Uint = None
    expiry_policy: Name = None
    timeout: Uint = None
    dynamic: Flag = None
    dynamic_node_properties: Map = None
    distribution_mode: Name = None
    filter: Map = None
    default_outcome: Any = None
    outcomes: Names = None
    capabilities: Names = None


@_record(0x29, "amqp:target:list")
class Target(Record):
    """Where messages go."""

    address: Any = None
    durable: Uint = None
    expiry_policy: Name = None
    timeout: Uint = None
    dynamic: Flag = None
    dynamic_node_properties: Map = None
    capabilities: Names = None


@_record(0x30, "amqp:coordinator:list")
class Coordinator(Record):
    """Where transactions are asked for."""

    capabilities: Names = None


# -- parts of a message that are lists


@_record(0x70, "amqp:header:list")
class Header(Record):
    """What may change on the way."""

    durable: Flag = None
    priority: Ubyte = None
    ttl: Uint = None
    first_acquirer: Flag = None
    delivery_count: Uint = None


@_record(0x73, "amqp:properties:list")
class MessageProperties(Record):
    """What stays as it is."""

    message_id: Any = None
    user_id: Binary = None
    to: Text = None
    subject: Text = None
    reply_to: Text = None
    correlation_id: Any = None
    content_type: Name = None
    content_encoding: Name = None
    absolute_expiry_time: Time = None
    creation_time: Time = None
    group_id: Text = None
    group_sequence: Uint = None
    reply_to_group_id: Text = None


# -- the short way for `Transfer`, which comes and goes with every message

_transfer = struct.Struct(">3sBBBBBBIBB").pack
TRANSFER_HEAD = b"\x00\x53\x14\xc0"
_FLAGS = {0x40: None, 0x41: True, 0x42: False}


def transfer_head(handle: int, delivery: int, tag: bytes, settled: bool, more: bool) -> bytes:
    """A `Transfer` of one byte's handle as bytes, without making a record of it."""
    size = len(tag)
    first = _transfer(b"\x00\x53\x14", 0xC0, 13 + size, 6, 0x52, handle, 0x70, delivery, 0xA0, size)
    return first + tag + (b"\x43\x41" if settled else b"\x43\x42") + (b"\x41" if more else b"\x42")


def transfer_in(data: bytes) -> tuple[Transfer, int] | None:
    """As `decoded`, for a `Transfer` as nearly all clients write it; None for any other frame.

    It takes a fraction of the time.
    """
    if data[:4] != TRANSFER_HEAD:
        return None
    try:
        handle, at = _number_in(data, 6)
        delivery, at = _number_in(data, at)
        tag = at + 2 + data[at + 1]
        end = 5 + data[4]
        rest = data[tag:end]
        if (
            data[at] != 0xA0  # a short piece of bytes
            or rest[0] != 0x43  # the message format 0
            or len(rest) != data[5] - 3  # what follows are fields of one byte
            or rest[3:].strip(b"\x40\x42")  # which say nothing
            or end > len(data)
        ):
            return None
        settled = _FLAGS[rest[1]] if len(rest) > 1 else None
        more = _FLAGS[rest[2]] if len(rest) > 2 else None
    except (IndexError, KeyError):
        return None
    return Transfer(handle, delivery, data[at + 2 : tag], 0, settled, more), end


def _number_in(data: bytes, at: int) -> tuple[int, int]:
    """A `uint` and the offset behind it. Raises KeyError for anything else."""
    code = data[at]
    if code == 0x52:
        return data[at + 1], at + 2
    if code == 0x70:
        return int.from_bytes(data[at + 1 : at + 5], "big"), at + 5
    if code == 0x43:
        return 0, at + 1
    raise KeyError(code)
