"""AMQP 1.0 composite types: performatives, delivery states, termini and message sections.

A field that is `None` is absent. Source: AMQP 1.0 parts 2 (transport), 3 (messaging) and 5
(security).
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import Any, ClassVar, cast, dataclass_transform

from ...errors import SyntaxInvalid
from ..typed_values import UnsignedByte, UnsignedInt, UnsignedShort
from .values import Budget, Described, Symbol, Timestamp, UnsignedLong, decode, encode

type Ubyte = int | None
type Ushort = int | None
type Uint = int | None
type Ulong = int | None
type Time = int | None
type Name = str | None
"""A field of type `symbol`."""
type Text = str | None
type Binary = bytes | None
type Flag = bool | None
type Map = dict[Any, Any] | None
type Names = list[str] | str | None
"""A field that holds one symbol or an array of symbols."""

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
"""For each field annotation, the Python types accepted on input and the conversion for output."""
_RANGES: dict[object, range] = {
    UnsignedByte: range(1 << 8),
    UnsignedShort: range(1 << 16),
    UnsignedInt: range(1 << 32),
    UnsignedLong: range(1 << 64),
    Timestamp: range(-(1 << 63), 1 << 63),
}


class Record:
    """A composite type, encoded as a described list. Field annotations select the wire types."""

    __slots__ = ()

    code: ClassVar[int]
    """The numeric descriptor."""
    layout: ClassVar[tuple[tuple[str, Any, Callable[[Any], Any]], ...]]

    def described(self) -> Described:
        """Convert the record to a described list, omitting trailing absent fields."""
        values = [
            None if (value := getattr(self, name)) is None else kind(value)
            for name, _, kind in self.layout
        ]
        while values and values[-1] is None:
            values.pop()
        return Described(UnsignedLong(self.code), values)

    def encoded(self) -> bytes:
        """Encode the record as bytes."""
        return encode(self.described())


RECORDS: dict[object, type[Record]] = {}
"""Record types by descriptor, in both numeric and symbolic form."""
MAX_VALIDATED = 1000
_validated: set[tuple[type, ...]] = set()
"""Combinations of record type and field types that have already passed validation."""


@dataclass_transform()
def _record[RecordType: Record](
    code: int, symbol: str
) -> Callable[[type[RecordType]], type[RecordType]]:
    def enter(plain: type[RecordType]) -> type[RecordType]:
        made = dataclass(slots=True, eq=True)(plain)
        made.code = code
        made.layout = tuple((field.name, *_KINDS[str(field.type)]) for field in fields(made))  # type: ignore[arg-type]  # it is a dataclass
        RECORDS[code] = RECORDS[symbol] = made
        return made

    return enter


def decode_record(data: bytes, at: int = 0, budget: Budget | None = None) -> tuple[Record, int]:
    """Decode the record at offset `at`; return it and the offset after it.

    Raises `SyntaxInvalid`.
    """
    value, end = decode(data, at, budget)
    return record_of(value), end


def record_of(value: object) -> Record:
    """Convert a described list to its record. Raises `SyntaxInvalid`."""
    kind = RECORDS.get(value.descriptor) if isinstance(value, Described) else None
    if kind is None:
        raise SyntaxInvalid(f"{value!r:.100} is not a known AMQP 1.0 composite type")
    items = cast("Described", value).value
    if not isinstance(items, list) or len(items) > len(kind.layout):
        name = kind.__name__.lower()
        raise SyntaxInvalid(f"{name} must be a list of at most {len(kind.layout)} fields")
    types = (kind, *map(type, items))
    if types not in _validated and _check(kind, items) and len(_validated) < MAX_VALIDATED:
        _validated.add(types)
    return kind(*items)


def _check(kind: type[Record], items: list[Any]) -> bool:
    """Raise `SyntaxInvalid` for an invalid field; return whether types alone prove validity."""
    by_types = True
    for item, (field, accepted, sent) in zip(items, kind.layout, strict=False):
        fits = item is None or isinstance(item, accepted)
        if accepted is int and isinstance(item, int) and type(item) is not sent:
            fits, by_types = type(item) is not bool and int(item) in _RANGES[sent], False
        elif sent is Symbol and isinstance(item, str) and type(item) is not Symbol:
            fits, by_types = item.isascii(), False
        if not fits:
            raise SyntaxInvalid(
                f"invalid value for {field} of {kind.__name__.lower()}: {item!r:.100}"
            )
    return by_types


# -- Transport performatives


@_record(0x10, "amqp:open:list")
class Open(Record):
    """The `open` performative, which negotiates connection parameters."""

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
    """The `begin` performative, which starts a session."""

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
    """The `attach` performative, which attaches a link to a session."""

    name: Text = None
    handle: Uint = None
    role: Flag = None
    """True if the peer that sends this frame is the link's receiver."""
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
    """The `flow` performative, which updates the session window and link credit."""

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
    """The `transfer` performative. All or part of a message follows it in the frame."""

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
    """The `disposition` performative, which reports the state of a range of deliveries."""

    role: Flag = None
    first: Uint = None
    last: Uint = None
    settled: Flag = None
    state: Any = None
    batchable: Flag = None


@_record(0x16, "amqp:detach:list")
class Detach(Record):
    """The `detach` performative, which detaches a link."""

    handle: Uint = None
    closed: Flag = None
    error: Any = None


@_record(0x17, "amqp:end:list")
class End(Record):
    """The `end` performative, which ends a session."""

    error: Any = None


@_record(0x18, "amqp:close:list")
class Close(Record):
    """The `close` performative, which closes the connection."""

    error: Any = None


@_record(0x1D, "amqp:error:list")
class Error(Record):
    """The details of an error: its condition, description and additional information."""

    condition: Name = None
    description: Text = None
    info: Map = None


# -- SASL


@_record(0x40, "amqp:sasl-mechanisms:list")
class SaslMechanisms(Record):
    """The SASL mechanisms that the server offers."""

    sasl_server_mechanisms: Names = None


@_record(0x41, "amqp:sasl-init:list")
class SaslInit(Record):
    """The client's chosen SASL mechanism and initial response."""

    mechanism: Name = None
    initial_response: Binary = None
    hostname: Text = None


@_record(0x43, "amqp:sasl-response:list")
class SaslResponse(Record):
    """The client's response to a SASL challenge."""

    response: Binary = None


@_record(0x44, "amqp:sasl-outcome:list")
class SaslOutcome(Record):
    """The result of authentication: 0 for success, 1 for invalid credentials."""

    outcome: Ubyte = None
    additional_data: Binary = None


# -- Delivery states


@_record(0x23, "amqp:received:list")
class Received(Record):
    """The `received` state: part of the message has arrived."""

    section_number: Uint = None
    section_offset: Ulong = None


@_record(0x24, "amqp:accepted:list")
class Accepted(Record):
    """The `accepted` outcome: the message was processed successfully."""


@_record(0x25, "amqp:rejected:list")
class Rejected(Record):
    """The `rejected` outcome: the message is invalid and cannot be processed."""

    error: Any = None


@_record(0x26, "amqp:released:list")
class Released(Record):
    """The `released` outcome: the message was not processed and may be redelivered."""


@_record(0x27, "amqp:modified:list")
class Modified(Record):
    """The `modified` outcome: the message was not processed and is returned with changes."""

    delivery_failed: Flag = None
    undeliverable_here: Flag = None
    message_annotations: Map = None


# -- Termini


@_record(0x28, "amqp:source:list")
class Source(Record):
    """The source terminus of a link, from which messages originate."""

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
    """The target terminus of a link, to which messages are sent."""

    address: Any = None
    durable: Uint = None
    expiry_policy: Name = None
    timeout: Uint = None
    dynamic: Flag = None
    dynamic_node_properties: Map = None
    capabilities: Names = None


@_record(0x30, "amqp:coordinator:list")
class Coordinator(Record):
    """The target terminus of a link that controls transactions."""

    capabilities: Names = None


# -- Message sections that are lists


@_record(0x70, "amqp:header:list")
class Header(Record):
    """The `header` section: delivery details that intermediaries may change."""

    durable: Flag = None
    priority: Ubyte = None
    ttl: Uint = None
    first_acquirer: Flag = None
    delivery_count: Uint = None


@_record(0x73, "amqp:properties:list")
class MessageProperties(Record):
    """The `properties` section: the immutable standard properties of a message."""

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


# -- Fast paths for `Transfer`, which accompanies every message

_transfer = struct.Struct(">3sBBBBBBIBB").pack
TRANSFER_HEAD = b"\x00\x53\x14\xc0"
_FLAGS = {0x40: None, 0x41: True, 0x42: False}


def transfer_head(handle: int, delivery: int, tag: bytes, settled: bool, more: bool) -> bytes:
    """Encode a `Transfer` directly, without building a record. The handle must fit in one byte."""
    size = len(tag)
    first = _transfer(b"\x00\x53\x14", 0xC0, 13 + size, 6, 0x52, handle, 0x70, delivery, 0xA0, size)
    return first + tag + (b"\x43\x41" if settled else b"\x43\x42") + (b"\x41" if more else b"\x42")


def decode_transfer_fast(data: bytes) -> tuple[Transfer, int] | None:
    """Decode a `Transfer` in the form that nearly all clients send, or else return `None`.

    The result equals that of `decode_record`, in a fraction of the time.
    """
    if data[:4] != TRANSFER_HEAD:
        return None
    try:
        handle, at = _decode_uint(data, 6)
        delivery, at = _decode_uint(data, at)
        tag = at + 2 + data[at + 1]
        end = 5 + data[4]
        rest = data[tag:end]
        if (
            data[at] != 0xA0  # the delivery tag must be a short binary
            or rest[0] != 0x43  # the message format must be 0
            or len(rest) != data[5] - 3  # the remaining fields must be one byte each
            or rest[3:].strip(b"\x40\x42")  # and, after `more`, null or false
            or end > len(data)
        ):
            return None
        settled = _FLAGS[rest[1]] if len(rest) > 1 else None
        more = _FLAGS[rest[2]] if len(rest) > 2 else None
    except IndexError, KeyError:
        return None
    return Transfer(handle, delivery, data[at + 2 : tag], 0, settled, more), end


def _decode_uint(data: bytes, at: int) -> tuple[int, int]:
    """Decode a `uint`; return it and the offset after it. Raises `KeyError` for any other type."""
    code = data[at]
    if code == 0x52:
        return data[at + 1], at + 2
    if code == 0x70:
        return int.from_bytes(data[at + 1 : at + 5], "big"), at + 5
    if code == 0x43:
        return 0, at + 1
    raise KeyError(code)
