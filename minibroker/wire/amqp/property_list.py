"""Encodes and decodes the basic properties of a content header.

Property flags precede the property list, and the first property has the highest bit. A property
that is `None` is absent; an empty header table is present. Source: AMQP 0-9-1 section 4.2.6.1, and
section 1.8.1 for the order of the properties.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from datetime import datetime
from functools import lru_cache
from typing import Any

from ...common.unix_time import EPOCH
from ...errors import SyntaxInvalid
from ..fields import FarTimestamp, short
from ..properties import FIELDS, MAX_OCTET, PERSISTENT, PLAIN, Properties
from .table import (
    ENCODING_ERRORS,
    OCTETS,
    Reader,
    check_short_string,
    check_value_count,
    decode_short_string,
    decode_table,
    decode_timestamp,
    encode_fields,
    encode_table,
    encode_timestamp,
)

MAX_SECONDS = (1 << 64) - 1
"""The largest timestamp, in seconds."""

_pack_flags = struct.Struct(">H").pack
_pack_size = struct.Struct(">I").pack
_pack_octet = struct.Struct("B").pack


# One `if` per property: a loop over a table, or a call per string, would be slower.
def encode_properties(properties: Properties) -> bytes:  # noqa: C901, PLR0912 -- see above
    """Encode the property flags and the property list.

    Raises `TypeError` or `ValueError`, naming the property or header and its value, for a wrong
    type, a string that exceeds 255 bytes or is not valid Unicode, an octet above 255, or a
    timestamp that is naive or before 1970.
    """
    flags, parts = 0, [b""]
    try:
        if properties.content_type is not None:
            flags += 0x8000
            parts.append(OCTETS[len(raw := properties.content_type.encode())])
            parts.append(raw)
        if properties.content_encoding is not None:
            flags += 0x4000
            parts.append(OCTETS[len(raw := properties.content_encoding.encode())])
            parts.append(raw)
        if properties.headers is not None:
            flags += 0x2000
            parts.append(_pack_size(len(raw := encode_fields(properties.headers, 0))))
            parts.append(raw)
        if properties.delivery_mode is not None:
            flags += 0x1000
            parts.append(_pack_octet(properties.delivery_mode))
        if properties.priority is not None:
            flags += 0x0800
            parts.append(_pack_octet(properties.priority))
        if properties.correlation_id is not None:
            flags += 0x0400
            parts.append(OCTETS[len(raw := properties.correlation_id.encode())])
            parts.append(raw)
        if properties.reply_to is not None:
            flags += 0x0200
            parts.append(OCTETS[len(raw := properties.reply_to.encode())])
            parts.append(raw)
        if properties.expiration is not None:
            flags += 0x0100
            parts.append(OCTETS[len(raw := properties.expiration.encode())])
            parts.append(raw)
        if properties.message_id is not None:
            flags += 0x0080
            parts.append(OCTETS[len(raw := properties.message_id.encode())])
            parts.append(raw)
        if properties.timestamp is not None:
            flags += 0x0040
            parts.append(encode_timestamp(properties.timestamp))
        if properties.type is not None:
            flags += 0x0020
            parts.append(OCTETS[len(raw := properties.type.encode())])
            parts.append(raw)
        if properties.user_id is not None:
            flags += 0x0010
            parts.append(OCTETS[len(raw := properties.user_id.encode())])
            parts.append(raw)
        if properties.app_id is not None:
            flags += 0x0008
            parts.append(OCTETS[len(raw := properties.app_id.encode())])
            parts.append(raw)
        if properties.cluster_id is not None:
            flags += 0x0004
            parts.append(OCTETS[len(raw := properties.cluster_id.encode())])
            parts.append(raw)
    except ENCODING_ERRORS:
        _check_encodable(properties)
        raise  # pragma: no cover -- only if a value changed between the two calls
    parts[0] = _pack_flags(flags)
    return b"".join(parts)


def encode_properties_cached(properties: Properties) -> bytes:
    """Encode properties like `encode_properties`, and cache the result on the instance."""
    data = properties.encoded
    if data is None:
        data = properties.encoded = encode_properties(properties)
    return data


def _check_encodable(properties: Properties) -> None:
    """Raise `TypeError` or `ValueError` for the first property that cannot be encoded, if any."""
    for name, label, check in _CHECKS:
        value = getattr(properties, name)
        if value is not None:
            check(label, value)


def _check_octet(label: str, value: object) -> None:
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{label}: {short.repr(value)} is not an integer")
    if not 0 <= value <= MAX_OCTET:
        raise ValueError(f"{label}: {short.repr(value)} is not between 0 and {MAX_OCTET}")


def _check_timestamp(label: str, value: object) -> None:
    if isinstance(value, FarTimestamp):
        if not 0 <= value <= MAX_SECONDS:
            raise ValueError(f"{label}: {short.repr(value)} is not between 0 and {MAX_SECONDS}")
        return
    if not isinstance(value, datetime):
        raise TypeError(f"{label}: {short.repr(value)} is not a datetime")
    if value.utcoffset() is None:
        raise ValueError(f"{label}: {short.repr(value)} has no time zone")
    if value < EPOCH:
        raise ValueError(f"{label}: {short.repr(value)} is before 1970")


def _check_headers(label: str, value: Any) -> None:
    if not isinstance(value, Mapping):
        raise TypeError(f"{label}: {short.repr(value)} is not a table")
    encode_table(value)


_OTHER_CHECKS: dict[str, Callable[[str, Any], None]] = {
    "headers": _check_headers,
    "delivery_mode": _check_octet,
    "priority": _check_octet,
    "timestamp": _check_timestamp,
}
"""Validators for the properties that are not short strings."""
_CHECKS = [
    (name, f"property {name!r}", _OTHER_CHECKS.get(name, check_short_string)) for name in FIELDS
]


def decode_properties(data: bytes, offset: int = 0) -> tuple[Properties, int]:
    """Decode the properties whose flags start at `offset`; return them and the offset after them.

    Do not modify the result: instances with no properties, or with only delivery mode 1 or 2, are
    shared.

    Raises `SyntaxInvalid`, naming the property or header and its offset, for a truncated list, a
    string that is not UTF-8, an unknown flag, or headers that `decode_table` rejects.
    """
    shared = _SHARED.get(data[offset : offset + 3])
    if shared is not None:
        return shared, offset + 3
    flags = _decode_flags(data, offset)
    start = at = offset + 2
    if flags & ~_KNOWN:
        at = _end_of_flags(data, offset)
    if not flags & _KNOWN:
        return PLAIN, at
    values: list[Any] = [None] * len(_READERS)
    index = 0
    try:
        for index, read in _plan(flags & _KNOWN):
            start = at
            values[index], at = read(data, at)
    except IndexError, struct.error:
        problem = "runs past the end"
    except UnicodeDecodeError:
        problem = "is not UTF-8"
    else:
        properties = Properties(*values)
        properties.checked = True
        return properties, at
    raise SyntaxInvalid(f"property {_READERS[index][0]!r} at byte {start} {problem}")


def check_header_count(data: bytes) -> None:
    """Raise `SyntaxInvalid` if large encoded properties have too many values to be decoded.

    Call this before `decode_properties` for input from a peer, if it exceeds `MAX_VALUES` bytes.
    """
    flags, at = _decode_flags(data, 0), 2
    if flags & _MORE:
        raise SyntaxInvalid("large properties must have only one word of property flags")
    for before_headers in (0x8000, 0x4000):
        if flags & before_headers:
            at += 1 + data[at]
    if flags & 0x2000:
        check_value_count(data, at)


def _decode_flags(data: bytes, at: int) -> int:
    if at + 2 > len(data):
        raise SyntaxInvalid(f"property flags at byte {at} run past the end")
    return data[at] << 8 | data[at + 1]


def _end_of_flags(data: bytes, offset: int) -> int:
    """Return the offset after all flag words. Raises `SyntaxInvalid` if an unknown flag is set."""
    at = offset
    known = _KNOWN
    while True:
        flags = _decode_flags(data, at)
        if flags & ~(known | _MORE):
            raise SyntaxInvalid(
                f"property flags 0x{flags:04x} at byte {at} include an unknown property"
            )
        at += 2
        if not flags & _MORE:
            return at
        known = 0


def _decode_octet(data: bytes, at: int) -> tuple[int, int]:
    return data[at], at + 1


_NON_STRING_READERS: dict[str, Reader] = {
    "headers": decode_table,
    "delivery_mode": _decode_octet,
    "priority": _decode_octet,
    "timestamp": decode_timestamp,
}
_READERS = [(name, _NON_STRING_READERS.get(name, decode_short_string)) for name in FIELDS]
"""Readers in flag order, from the highest bit."""

_KNOWN = 0xFFFC
_MORE = 0x0001
"""The continuation bit: another flag word follows. Class basic defines no properties there."""

_SHARED = {
    encode_properties(each): each
    for each in (Properties(delivery_mode=1), Properties(delivery_mode=PERSISTENT))
}
for _each in _SHARED.values():
    _each.checked = True


# Using a cached plan takes 0.8 us less than testing each flag.
@lru_cache(maxsize=256)
def _plan(flags: int) -> tuple[tuple[int, Reader], ...]:
    """Return the index and the reader of each property whose flag is set."""
    return tuple(
        (index, read) for index, (_, read) in enumerate(_READERS) if flags & 0x8000 >> index
    )
