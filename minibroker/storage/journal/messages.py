"""Encoding and decoding of message records.

One record contains a message and a reference to each queue store that received it:

    | flags | priority | n exchange | n routing key | n references | n header |
    | exchange | routing key | header | marks, if flagged | references ... | body

A store reference consists of a store ID, a sequence number and a time.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple
from zlib import crc32

import lz4.block
import msgpack

from ...errors import SyntaxInvalid
from ...model.message import Death, ExtendedMessage, Message, spilled_copy
from ...model.queues.quorum import QuorumEntry
from ...wire.amqp import decode_properties, encode_properties, encode_properties_cached
from ...wire.amqp.encoded_properties import scan_properties
from ...wire.properties import Properties
from ..segments import record
from ..segments.checksums import LARGE, large_crc32
from ..segments.frame import ChecksummedBody
from .journal_records import pack_values
from .kinds import MESSAGE

DECODE_ERRORS = (
    *(ValueError, LookupError, TypeError, ArithmeticError),
    *(struct.error, SyntaxInvalid, lz4.block.LZ4BlockError),
)
"""The exceptions that decoding raises when a record's payload does not match its kind."""
FIXED_HEADER = struct.Struct("<BhHIHI")
STORE_REF = struct.Struct("<IQQ")
"""The layout of a store reference: store ID, sequence number and time.

The time, in milliseconds since the epoch, is the entry's expiry time (0 for never), its due time in
a delayed exchange, or its publish time in a stream.
"""
STORE_ID = struct.Struct("<I")
"""The layout of the first field of a store reference."""
MARKS_LENGTH = struct.Struct("<I")
MARKED = 1
COMPRESSED = 2
SPILLED = 4
MAX_LZ4_RATIO = 255
PRIORITIES = range(256)
NO_PRIORITY = -1
PENDING = -1
"""The placeholder position of a message that will be written by the next commit."""
type Item = Any
"""An item of a batch: an entry, the kind and payload of another record, or an `Outcome`."""
MAX_STORE_REFS = 0xFFFF
"""Maximum number of store references in one record."""
MAX_CACHED_PREFIX = 1024
"""Maximum size, in bytes, of a cached prefix. Prefixes with large headers use more memory and
repeat less.
"""
PREFIX_CACHE_SIZE = 1024
"""Maximum number of decoded record prefixes that are cached."""
_pack_fixed, _pack_ref, _pack_header = FIXED_HEADER.pack, STORE_REF.pack, record.HEADER.pack
_HEADER_SIZE = record.HEADER_SIZE


def _encoded_properties(properties: Properties) -> bytes:
    """Return the AMQP encoding of the properties, and cache it on the object.

    The properties were encodable when the message was published, but the application may have
    modified them since, for example as the consumer of a message that is then dead-lettered. That
    must not abort the log, so values that cannot be encoded are omitted.
    """
    try:
        return encode_properties_cached(properties)
    except TypeError, ValueError:
        properties.encoded = encode_properties(_encodable_properties(properties))
        return properties.encoded


def _encodable_properties(properties: Properties) -> Properties:
    values: dict[str, Any] = properties.as_dict()
    headers = values.get("headers")
    if isinstance(headers, Mapping):
        fields = {
            name: each for name, each in headers.items() if _is_encodable(headers={name: each})
        }
        values["headers"] = fields
    return Properties(
        **{name: each for name, each in values.items() if _is_encodable(**{name: each})}
    )


def _is_encodable(**values: Any) -> bool:
    try:
        encode_properties(Properties(**values))
    except TypeError, ValueError:
        return False
    return True


class SharedMessage(NamedTuple):
    """A pending message that has entries in more than one store."""

    message: Message
    entries: list[Item]


class Encoder:
    """The encoder that turns the items of a batch into records.

    Bodies of at least `threshold` bytes are compressed; `None` disables compression.
    """

    __slots__ = ("_threshold",)

    def __init__(self, threshold: int | None = None) -> None:
        self._threshold = (1 << 62) if threshold is None else threshold

    def enable_compression(self, threshold: int) -> None:
        """Compress later bodies of at least `threshold` bytes. Each record has its own flag."""
        self._threshold = threshold

    def encode(
        self, items: list[Item], position: int
    ) -> tuple[list[bytes], int, int, list[ChecksummedBody]]:
        """Encode items as consecutive records, starting at log position `position`.

        Also sets each message's `position`, and its `stored_size`: the record size divided by the
        number of stores.

        Returns:
            The byte strings to concatenate, the number of store entries, the total size of the
            message records, and the large bodies among the byte strings.
        """
        parts: list[bytes] = []
        large: list[ChecksummedBody] = []
        entries = total_size = 0
        for item in items:  # `record.encode` is inlined for each kind of item
            kind = type(item)
            if kind is tuple or kind is partial:
                number, payload = item if kind is tuple else item()
                size = len(payload)
                parts += (_pack_header(size, crc32(payload, number), number), payload)
                position += size + _HEADER_SIZE
                continue
            # A delivery may have replaced the message in a quorum queue's entry.
            message = item.published if kind is QuorumEntry else item.message
            message.position = position
            if kind is SharedMessage:
                count, refs = len(item.entries), _pack_refs(item.entries)
            else:
                count, refs = 1, _pack_ref(item.queue.store.store_id, item.seq, item.expires or 0)
            flags, body = 0, message.body
            size = len(body)
            if type(message) is not Message or size >= self._threshold:
                flags, marks, body = self._optional_parts(message)
                refs, size = marks + refs, len(body)
            properties = message.properties
            header = (properties.encoded or _encoded_properties(properties)) + properties.sections
            priority = properties.priority
            if priority is None or priority not in PRIORITIES:
                priority = NO_PRIORITY
            exchange, key = message.exchange.encode(), message.routing_key.encode()
            fixed = _pack_fixed(flags, priority, len(exchange), len(key), count, len(header))
            start = b"".join((fixed, exchange, key, header, refs))
            if size < LARGE:
                crc = crc32(body, crc32(start, MESSAGE))
            else:
                seed = crc32(start, MESSAGE)
                crc = large_crc32(body, seed)
                large.append((len(parts) + 2, seed, crc))
            size += len(start)
            parts += (_pack_header(size, crc, MESSAGE), start, body)
            size += _HEADER_SIZE
            message.stored_size = share = size // count
            entries += count
            total_size += share * count
            position += size
        return parts, entries, total_size, large

    def _optional_parts(self, message: Message) -> tuple[int, bytes, bytes]:
        """Return a record's flags, its marks, and its body, which may be compressed."""
        flags, marks, body = 0, b"", message.body
        if len(body) >= self._threshold:
            smaller = lz4.block.compress(body, store_size=True)
            if len(smaller) < len(body):
                body, flags = smaller, COMPRESSED
        if message.spilled:
            flags |= SPILLED
        if isinstance(message, ExtendedMessage):
            flags |= MARKED
            marks = _pack_marks(message)
            marks = MARKS_LENGTH.pack(len(marks)) + marks
        return flags, marks, body


def _pack_refs(entries: list[Item]) -> bytes:
    return b"".join(
        [_pack_ref(each.queue.store.store_id, each.seq, each.expires or 0) for each in entries]
    )


def _pack_marks(message: ExtendedMessage) -> bytes:
    deaths = [
        (d.queue, d.reason, d.exchange, d.routing_keys, d.time, d.original_expiration, d.count)
        for d in message.deaths
    ]
    return pack_values((message.ttl, message.extra_keys, deaths))


_decoded_prefixes: dict[bytes, tuple[str, str, Properties]] = {}
"""A cache of decoded record prefixes, which repeat if a publisher's properties do."""


def _decode_prefix(data: bytes, lengths: tuple[int, int, int]) -> tuple[str, str, Properties]:
    found = _decoded_prefixes.get(data)
    if found is None:
        if len(_decoded_prefixes) >= PREFIX_CACHE_SIZE:
            _decoded_prefixes.clear()
        exchange, key, header = lengths
        start = FIXED_HEADER.size
        names = data[start : start + exchange], data[start + exchange : start + exchange + key]
        encoded_header = data[start + exchange + key : start + exchange + key + header]
        properties = scan_properties(encoded_header) or _decode_header(encoded_header)
        found = names[0].decode(), names[1].decode(), properties
        if len(data) <= MAX_CACHED_PREFIX:
            _decoded_prefixes[data] = found
    return found


def _decode_header(header: bytes) -> Properties:
    """Decode a record's properties, and attach any AMQP 1.0 sections that follow them."""
    properties, end = decode_properties(header)
    if end < len(header):
        from ...wire.amqp1.sections import AMQP1Properties  # noqa: PLC0415 -- slow to import

        properties = AMQP1Properties.of(properties, header[end:])
    properties.encoded = header[:end]
    return properties


def find_store_ref(refs: bytes, store_id: int) -> tuple[int, int]:
    """Return the sequence number and time for a store, from the references of a record.

    Raises:
        ValueError: The record has no reference to the store.
    """
    wanted = STORE_ID.pack(store_id)
    found = refs.find(wanted)
    while found >= 0:
        if not found % STORE_REF.size:
            _, seq, time = STORE_REF.unpack_from(refs, found)
            return seq, time
        found = refs.find(wanted, found + 1)
    raise ValueError(f"the record has no entry for store ID {store_id}")


def _find_refs(payload: bytes) -> tuple[int, int, int]:
    """Return a record's flags, the offset of its store references, and their number."""
    flags, _, exchange, key, ref_count, header = FIXED_HEADER.unpack_from(payload)
    at = FIXED_HEADER.size + exchange + key + header
    if flags & MARKED:
        at += MARKS_LENGTH.size + int(MARKS_LENGTH.unpack_from(payload, at)[0])
    return flags, at, ref_count


def sizes_of(payload: bytes) -> tuple[int, int]:
    """Return each store's share of a message record, and the size of the body, in bytes."""
    flags, at, ref_count = _find_refs(payload)
    at += ref_count * STORE_REF.size
    size = STORE_ID.unpack_from(payload, at)[0] if flags & COMPRESSED else len(payload) - at
    return (record.HEADER_SIZE + len(payload)) // ref_count, size


def store_refs(payload: bytes) -> list[tuple[int, int, int, int]]:
    """Return the offset, store ID, sequence number and time of each store reference in a record.

    Raises:
        struct.error: The payload is not a message.
    """
    _, at, ref_count = _find_refs(payload)
    offsets = range(at, at + ref_count * STORE_REF.size, STORE_REF.size)
    unpacked = ((offset, STORE_REF.unpack_from(payload, offset)) for offset in offsets)
    return [(offset, number, seq, time) for offset, (number, seq, time) in unpacked]


def decode(payload: bytes, position: int) -> tuple[Message, bytes]:
    """Return the message in a record, and the record's store references, still encoded."""
    flags, _, exchange_length, key_length, ref_count, header = FIXED_HEADER.unpack_from(payload)
    at = FIXED_HEADER.size + exchange_length + key_length + header
    prefix = _decode_prefix(payload[:at], (exchange_length, key_length, header))
    marks: bytes | None = None
    if flags & MARKED:
        length = MARKS_LENGTH.unpack_from(payload, at)[0]
        at += MARKS_LENGTH.size
        marks = payload[at : at + length]
        at += length
    end = at + STORE_REF.size * ref_count
    body = payload[end:]
    if flags & COMPRESSED:
        if STORE_ID.unpack_from(body)[0] > MAX_LZ4_RATIO * len(body):  # checked before allocating
            raise ValueError("the body's uncompressed size is impossible")
        body = lz4.block.decompress(body)
    message = Message(*prefix, body) if marks is None else _marked(prefix, body, marks)
    if flags & SPILLED:
        message = spilled_copy(message)
    message.position = position
    message.stored_size = (record.HEADER_SIZE + len(payload)) // ref_count
    return message, payload[at:end]


def _marked(prefix: tuple[str, str, Properties], body: bytes, marks: bytes) -> ExtendedMessage:
    ttl, copies, rows = msgpack.unpackb(marks)
    deaths = [
        Death(queue, reason, exchange, tuple(keys), time, expiration, count)
        for queue, reason, exchange, keys, time, expiration, count in rows
    ]
    return ExtendedMessage(*prefix, body, ttl, tuple(copies), tuple(deaths))
