"""The binary layout of method fields.

Consecutive bit fields are packed into octets, lowest bit first. Source: AMQP 0-9-1 section 4.2.5.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from typing import Any

from ...errors import FrameInvalid
from ..fields import Table, short
from ..properties import MAX_TEXT
from .table import (
    Reader,
    check_value_count,
    decode_short_string,
    decode_table,
    encode_table,
)

MAX_SHOWN_OCTETS = 60
"""Maximum number of octets quoted in an error. RabbitMQ truncates reply texts at 255 bytes."""
type _Writer = Callable[[Any], bytes]


def _number(layout: str) -> tuple[Reader, _Writer]:
    form = struct.Struct(layout)
    unpack, size = form.unpack_from, form.size

    def read(data: bytes, at: int) -> tuple[int, int]:
        return unpack(data, at)[0], at + size

    return read, form.pack


def encode_short_string(text: str) -> bytes:
    """Encode a length-prefixed short string. Raises `ValueError` if it exceeds 255 bytes."""
    raw = text.encode()
    if len(raw) > MAX_TEXT:
        raise ValueError(f"{short.repr(text)} is longer than {MAX_TEXT} bytes")
    return bytes((len(raw),)) + raw


def _read_long_bytes(data: bytes, at: int) -> tuple[bytes, int]:
    end = at + 4 + int.from_bytes(data[at : at + 4], "big")
    if at + 4 > len(data) or end > len(data):
        raise IndexError
    return data[at + 4 : end], end


def _write_long_bytes(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


def _read_table(data: bytes, at: int) -> tuple[Table, int]:
    check_value_count(data, at)
    return decode_table(data, at)


_DOMAINS: dict[str, tuple[Reader, _Writer]] = {
    "octet": _number(">B"),
    "short": _number(">H"),
    "long": _number(">I"),
    "longlong": _number(">Q"),
    "shortstr": (decode_short_string, encode_short_string),
    "longstr": (_read_long_bytes, _write_long_bytes),
    "table": (_read_table, encode_table),
}
_BLANK: dict[str, object] = {"short": 0, "shortstr": "", "longstr": b"", "bit": False}
"""The value written for a reserved field, by domain."""


class Layout:
    """The field layout of one method, built from a description such as "-short shortstr bit table".

    A leading dash marks a reserved field, which is skipped when decoding and left blank when
    encoding.
    """

    __slots__ = ("_fields", "domains")

    def __init__(self, description: str) -> None:
        self._fields = [(word.lstrip("-"), word.startswith("-")) for word in description.split()]
        self.domains = [domain for domain, reserved in self._fields if not reserved]
        """The AMQP domains (types) of the fields that are not reserved."""

    def encode(self, values: Iterable[Any]) -> bytes:
        """Encode field values.

        Raises `TypeError`, `ValueError` or `struct.error` for invalid ones.
        """
        given = iter(values)
        parts: list[bytes] = []
        bits = count = 0
        for domain, reserved in self._fields:
            value = _BLANK[domain] if reserved else next(given)
            if count and (domain != "bit" or count == 8):
                parts.append(bytes((bits,)))
                bits = count = 0
            if domain == "bit":
                bits |= bool(value) << count
                count += 1
            else:
                parts.append(_DOMAINS[domain][1](value))
        if count:
            parts.append(bytes((bits,)))
        return b"".join(parts)

    def decode(self, data: bytes, at: int = 0) -> list[Any]:
        """Decode the non-reserved fields, which must extend exactly to the end of `data`.

        Raises `FrameInvalid` if the bytes do not match the layout, and `SyntaxInvalid` for a
        malformed table.
        """
        values: list[Any] = []
        bits = count = 0
        start = at
        try:
            for domain, reserved in self._fields:
                if domain == "bit":
                    if not count:
                        bits, count, at = data[at], 8, at + 1
                    value: Any = bool(bits & 1)
                    bits, count = bits >> 1, count - 1
                else:
                    count = 0
                    value, at = _DOMAINS[domain][0](data, at)
                if not reserved:
                    values.append(value)
        except IndexError, struct.error:
            raise _undecodable(data, start) from None
        except UnicodeDecodeError:
            raise FrameInvalid("Malformed UTF-8 in shortstr") from None
        if at != len(data):
            raise _undecodable(data, start)
        return values


def _undecodable(data: bytes, begin: int) -> FrameInvalid:
    octets = ",".join(str(octet) for octet in data[begin : begin + MAX_SHOWN_OCTETS])
    return FrameInvalid(f"cannot decode <<{octets}>>")
