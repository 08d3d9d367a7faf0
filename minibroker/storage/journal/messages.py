"""Encoding and decoding of message records.

One record contains a message and a reference to each queue store that received it:

    | flags | priority | n exchange | n routing key | n references | n header |
    | exchange | routing key | header | marks, if flagged | references ... | body

A store reference consists of a store ID, a sequence number and a time.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, TypeAlias
from zlib import crc32

import lz4.block
import msgpack

from ...errors import SyntaxInvalid
from ...model.message import Death, ExtendedMessage, Message, spilled_copy
from ...model.queues.quorum import QuorumEntry
from ...wire.amqp import decode_properties, encode_properties, encode_properties_cached
from ...wire.properties import Properties
from ..segments import record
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
Item: TypeAlias = "Any"
"""An item of a batch: an entry, or the kind and payload of another record."""
MAX_STORE_REFS = 0xFFFF
"""Maximum number of store references in one record."""
MAX_CACHED_PREFIX = 1024
"""Maximum size, in bytes, of a cached prefix. Prefixes with large headers use more memory and
repeat less.
"""
PREFIX_CACHE_SIZE = 1024
"""Maximum number of cached record prefixes. Most messages have the same prefix as an
earlier one.
"""
_pack_ref, _pack_header = STORE_REF.pack, record.HEADER.pack


class StoredMessage(NamedTuple):
    """A decoded message, with its sequence number and time in one store."""

    message: Message
    seq: int
    time: int
    """The time field of the store reference."""


def _encoded_properties(properties: Properties) -> bytes:
    """Return the AMQP encoding of the properties, and cache it on the object.

    The properties were encodable when the message was published, but the application may have
    modified them since, for example as the consumer of a message that is then dead-lettered. That
    must not abort the log, so values that cannot be encoded are omitted.
    """
    try:
        return encode_properties_cached(properties)
    except (TypeError, ValueError):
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
    except (TypeError, ValueError):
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

    __slots__ = ("_last_prefix", "_prefix_cache", "_threshold")

    def __init__(self, threshold: int | None = None) -> None:
        self._threshold = (1 << 62) if threshold is None else threshold
        self._prefix_cache: dict[tuple[str, str, bytes], tuple[bytes, int]] = {}
        self._last_prefix: tuple[Any, ...] = None, None, None, None, b"", 0, 0
        """The latest prefix's four inputs, the prefix, its CRC and the size before the body."""

    def enable_compression(self, threshold: int) -> None:
        """Compress later bodies of at least `threshold` bytes. Each record has its own flag."""
        self._threshold = threshold

    def encode(self, items: list[Item], position: int) -> tuple[list[bytes], int, int]:
        """Encode items as consecutive records, starting at log position `position`.

        Also sets each message's `position`, and its `share`: the record size divided by the number
        of stores.

        Returns:
            The byte strings to concatenate, the number of store entries, and the total size of the
            message records.
        """
        parts: list[bytes] = []
        entries = total_size = 0
        threshold = self._threshold
        exchange, key, header, sections, prefix, crc, fixed = self._last_prefix
        for item in items:
            kind = type(item)
            if kind is tuple:
                parts.append(record.encode(*item))
                position += len(parts[-1])
                continue
            # A delivery may have replaced the message in a quorum queue's entry.
            message = item.published if kind is QuorumEntry else item.message
            message.position = position
            body = message.body
            if kind is SharedMessage or type(message) is not Message or len(body) >= threshold:
                shared = item.entries if kind is SharedMessage else [item]
                size = self._encode_general(message, shared, parts)
                message.stored_size = share = size // len(shared)
                entries += len(shared)
                total_size += share * len(shared)
                position += size
                continue
            properties = message.properties
            if (
                message.exchange is not exchange
                or message.routing_key is not key
                or properties.encoded is not header
                or properties.sections is not sections
            ):
                prefix, crc = self._prefix_of(message)  # This may set `properties.encoded`.
                exchange, key = message.exchange, message.routing_key
                header, sections = properties.encoded, properties.sections
                fixed = len(prefix) + STORE_REF.size
                self._last_prefix = exchange, key, header, sections, prefix, crc, fixed
            ref = _pack_ref(item.queue.store.store_id, item.seq, item.expires or 0)
            length = fixed + len(body)
            head = _pack_header(length, crc32(body, crc32(ref, crc)), MESSAGE)
            parts += (head, prefix, ref, body)
            message.stored_size = size = record.HEADER_SIZE + length
            entries += 1
            total_size += size
            position += size
        return parts, entries, total_size

    def _prefix_of(self, message: Message) -> tuple[bytes, int]:
        """Return the record prefix for a message with one store reference, and the prefix's
        checksum.
        """
        properties = message.properties
        header = _encoded_properties(properties) + properties.sections
        key = message.exchange, message.routing_key, header
        found = self._prefix_cache.get(key)
        if found is None:
            if len(self._prefix_cache) >= PREFIX_CACHE_SIZE:
                self._prefix_cache.clear()
            prefix = _prefix(message, 0, 1)
            found = prefix, crc32(prefix, MESSAGE)
            if len(prefix) <= MAX_CACHED_PREFIX:
                self._prefix_cache[key] = found
        return found

    def _encode_general(self, message: Message, entries: list[Item], parts: list[bytes]) -> int:
        """Append the record for any message and any number of stores to `parts`, and return its
        size.
        """
        refs = [
            STORE_REF.pack(each.queue.store.store_id, each.seq, each.expires or 0)
            for each in entries
        ]
        body, flags, marks = message.body, 0, b""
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
        payload = b"".join((_prefix(message, flags, len(refs)), marks, *refs, body))
        parts += (record.HEADER.pack(len(payload), crc32(payload, MESSAGE), MESSAGE), payload)
        return record.HEADER_SIZE + len(payload)


def _prefix(message: Message, flags: int, ref_count: int) -> bytes:
    exchange, key = message.exchange.encode(), message.routing_key.encode()
    header = _encoded_properties(message.properties) + message.properties.sections
    priority = message.properties.priority
    numbers = (
        flags,
        priority if priority in PRIORITIES else NO_PRIORITY,
        len(exchange),
        len(key),
        ref_count,
        len(header),
    )
    return b"".join((FIXED_HEADER.pack(*numbers), exchange, key, header))


def _pack_marks(message: ExtendedMessage) -> bytes:
    deaths = [
        (d.queue, d.reason, d.exchange, d.routing_keys, d.time, d.original_expiration, d.count)
        for d in message.deaths
    ]
    return pack_values((message.ttl, message.extra_keys, deaths))


_decoded_prefixes: dict[bytes, tuple[str, str, Properties]] = {}
"""A cache of decoded record prefixes, which repeat often."""


def _decode_prefix(data: bytes, lengths: tuple[int, int, int]) -> tuple[str, str, Properties]:
    found = _decoded_prefixes.get(data)
    if found is None:
        if len(_decoded_prefixes) >= PREFIX_CACHE_SIZE:
            _decoded_prefixes.clear()
        exchange, key, header = lengths
        start = FIXED_HEADER.size
        names = data[start : start + exchange], data[start + exchange : start + exchange + key]
        encoded_header = data[start + exchange + key : start + exchange + key + header]
        properties, end = decode_properties(encoded_header)
        if end < header:
            from ...wire.amqp1.sections import AMQP1Properties  # noqa: PLC0415 -- slow to import

            properties = AMQP1Properties.of(properties, encoded_header[end:])
        properties.encoded = encoded_header[:end]
        found = names[0].decode(), names[1].decode(), properties
        if len(data) <= MAX_CACHED_PREFIX:
            _decoded_prefixes[data] = found
    return found


def find_store_ref(payload: bytes, at: int, ref_count: int, store_id: int) -> tuple[int, int]:
    """Return the sequence number and time for a store, from the references at offset `at`.

    Raises:
        ValueError: The record has no reference to the store.
    """
    wanted, end = STORE_ID.pack(store_id), at + ref_count * STORE_REF.size
    found = payload.find(wanted, at, end)
    while found >= 0:
        if not (found - at) % STORE_REF.size:
            _, seq, time = STORE_REF.unpack_from(payload, found)
            return seq, time
        found = payload.find(wanted, found + 1, end)
    raise ValueError(f"the record has no entry for store ID {store_id}")


def store_refs(payload: bytes) -> list[tuple[int, int, int, int]]:
    """Return the offset, store ID, sequence number and time of each store reference in a record.

    Raises:
        struct.error: The payload is not a message.
    """
    flags, _, exchange, key, ref_count, header = FIXED_HEADER.unpack_from(payload)
    at = FIXED_HEADER.size + exchange + key + header
    if flags & MARKED:
        at += MARKS_LENGTH.size + int(MARKS_LENGTH.unpack_from(payload, at)[0])
    offsets = range(at, at + ref_count * STORE_REF.size, STORE_REF.size)
    unpacked = ((offset, STORE_REF.unpack_from(payload, offset)) for offset in offsets)
    return [(offset, number, seq, time) for offset, (number, seq, time) in unpacked]


def decode(
    payload: bytes,
    position: int,
    store_id: int,
    find: Callable[[bytes, int, int, int], tuple[int, int]] = find_store_ref,
) -> StoredMessage:
    """Decode a message record, along with its sequence number and time in the given store.

    Raises:
        ValueError: The record has no reference to the store.
    """
    flags, _, exchange_length, key_length, ref_count, header = FIXED_HEADER.unpack_from(payload)
    at = FIXED_HEADER.size + exchange_length + key_length + header
    prefix = _decode_prefix(payload[:at], (exchange_length, key_length, header))
    marks: bytes | None = None
    if flags & MARKED:
        length = MARKS_LENGTH.unpack_from(payload, at)[0]
        at += MARKS_LENGTH.size
        marks = payload[at : at + length]
        at += length
    seq, time = find(payload, at, ref_count, store_id)
    body = payload[at + STORE_REF.size * ref_count :]
    if flags & COMPRESSED:
        if STORE_ID.unpack_from(body)[0] > MAX_LZ4_RATIO * len(body):  # checked before allocating
            raise ValueError("the body's uncompressed size is impossible")
        body = lz4.block.decompress(body)
    message = Message(*prefix, body) if marks is None else _marked(prefix, body, marks)
    if flags & SPILLED:
        message = spilled_copy(message)
    message.position = position
    message.stored_size = (record.HEADER_SIZE + len(payload)) // ref_count
    return StoredMessage(message, seq, time)


def _marked(prefix: tuple[str, str, Properties], body: bytes, marks: bytes) -> ExtendedMessage:
    ttl, copies, rows = msgpack.unpackb(marks)
    deaths = [
        Death(queue, reason, exchange, tuple(keys), time, expiration, count)
        for queue, reason, exchange, keys, time, expiration, count in rows
    ]
    return ExtendedMessage(*prefix, body, ttl, tuple(copies), tuple(deaths))
