"""The AMQP 1.0 message format, and how the broker stores the sections that it does not interpret.

The contents of a single `data` section become the message body. The rest of the bare message is
preserved byte for byte, because the sender may have signed it (AMQP 1.0 part 3, 3.2). Body sections
and the footer are never decoded.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ...errors import SyntaxInvalid
from ..properties import FIELDS, Properties
from .records import Header, MessageProperties, record_of
from .values import WIDTHS, Budget, Described, Symbol, decode, encode, skip

HEADER, DELIVERY_ANNOTATIONS, ANNOTATIONS, PROPERTIES, APPLICATION = range(0x70, 0x75)
DATA, SEQUENCE, VALUE, FOOTER = range(0x75, 0x79)
_NAMES = {
    "amqp:header:list": HEADER,
    "amqp:delivery-annotations:map": DELIVERY_ANNOTATIONS,
    "amqp:message-annotations:map": ANNOTATIONS,
    "amqp:properties:list": PROPERTIES,
    "amqp:application-properties:map": APPLICATION,
    "amqp:data:binary": DATA,
    "amqp:amqp-sequence:list": SEQUENCE,
    "amqp:amqp-value:*": VALUE,
    "amqp:footer:map": FOOTER,
}
_sizes = struct.Struct("<BII")
SMALL_ULONG = 0x53
NARROW = {0xA0, 0xC0, 0xC1}
WIDE = {0xB0, 0xD0, 0xD1}
"""Constructors of binary, list and map values, with a one-byte and a four-byte length."""
MAX_SECTION_HEAD = 8
"""Maximum bytes before a section's contents. The fast path skips anything shorter."""
_BINARY = {0xA0, 0xB0}
_USUAL_DESCRIPTORS = {bytes((0, SMALL_ULONG, code)): code for code in _NAMES.values()}
_UP_TO_BODY = range(HEADER, DATA + 1)


@dataclass(slots=True)
class StoredSections:
    """The encoded sections that the broker stores alongside a message's body."""

    annotations: bytes = b""
    """The message annotations, without their descriptor."""
    before: bytes = b""
    """The bytes from the properties section up to the body."""
    after: bytes = b""
    """The bytes after the body: the footer."""
    holds_body: bool = False
    """Whether `before` includes the body, because it consisted of several `data` sections."""

    def packed(self) -> bytes:
        """Serialize the sections to a single byte string."""
        sizes = _sizes.pack(self.holds_body, len(self.annotations), len(self.before))
        return b"".join((sizes, self.annotations, self.before, self.after))

    @classmethod
    def unpacked(cls, data: bytes) -> StoredSections:
        """Deserialize the result of `packed`."""
        holds_body, annotations, before = _sizes.unpack_from(data)
        middle = _sizes.size + annotations
        end = middle + before
        return cls(data[_sizes.size : middle], data[middle:end], data[end:], bool(holds_body))


@dataclass(slots=True)
class Sections:
    """A decoded AMQP 1.0 message."""

    header: Header = field(default_factory=Header)
    annotations: dict[Any, Any] = field(default_factory=dict)
    properties: MessageProperties = field(default_factory=MessageProperties)
    application: dict[Any, Any] = field(default_factory=dict)
    body: bytes = b""
    is_data: bool = False
    """Whether `body` is the contents of `data` sections rather than encoded sections."""
    stored: StoredSections = field(default_factory=StoredSections)


class _Span(NamedTuple):
    """A section's code, and the offsets of its descriptor, its value and its end."""

    code: int
    start: int
    value: int
    end: int


def read(data: bytes) -> Sections:
    """Decode the sections of a message, except for its body and footer. Raises `SyntaxInvalid`."""
    result, budget = Sections(), Budget.of(data)
    spans = _spans(data, budget)
    ordered = sorted(spans, key=_rank)
    if spans != ordered:  # RabbitMQ's Python client sends an empty body before the properties
        return read(b"".join([data[each.start : each.end] for each in ordered]))
    stored, body = result.stored, []
    for each in spans:
        if each.code < DATA:
            _store_section(result, each.code, decode(data, each.value, budget, 1)[0])
        elif each.code != FOOTER:
            body.append(each)
        if each.code == ANNOTATIONS:
            stored.annotations = data[each.value : each.end] if result.annotations else b""
    if not body:
        raise SyntaxInvalid("message has no body section")
    bare = next(each.start for each in spans if each.code >= PROPERTIES)
    first, end = body[0].start, body[-1].end
    if any(each.code != DATA or data[each.value] not in _BINARY for each in body):
        stored.before, result.body = data[bare:first], data[first:]  # including the footer
        return result
    pieces = [data[each.value + 1 + WIDTHS[data[each.value] >> 4] : each.end] for each in body]
    result.body, result.is_data = b"".join(pieces), True
    stored.holds_body = len(pieces) > 1
    stored.before = data[bare : end if stored.holds_body else end - len(result.body)]
    stored.after = data[end:]
    return result


def read_filterable(data: bytes) -> Sections:
    """Decode only a delivery's header, properties and application properties.

    `data` may end anywhere in the body. Raises `SyntaxInvalid`.
    """
    result, budget, at = Sections(), Budget.of(data), 0
    while at < len(data):
        code, at = _section_at(data, at, budget)
        if code >= DATA:
            break
        if code in {HEADER, PROPERTIES, APPLICATION}:
            value, at = decode(data, at, budget, 1)
            _store_section(result, code, value)
        else:
            at = skip(data, at)
    return result


def is_encoded_body(data: bytes) -> bool:
    """Return whether the bytes consist of body sections and an optional footer."""
    try:
        ranks = [_rank(each) for each in _spans(data, Budget.of(data))]
    except SyntaxInvalid:
        return False
    return ranks[:1] == [DATA] and ranks == sorted(ranks)


def _spans(data: bytes, budget: Budget) -> list[_Span]:
    spans, at = [], 0
    while at < len(data):
        code, value = _section_at(data, at, budget)
        spans.append(_Span(code, at, value, at := skip(data, value)))
    return spans


def _rank(span: _Span) -> int:
    """Return a section's position in a message. All kinds of body section share one."""
    return DATA if DATA <= span.code < FOOTER else span.code


def find_data_body(data: bytes) -> int:
    """Return the offset of the body if the message ends with a single `data` section, otherwise 0.

    Nothing is decoded, so that the caller can look up the preceding bytes in a cache.
    """
    at, end = 0, len(data)
    for _ in _UP_TO_BODY:
        if end - at <= MAX_SECTION_HEAD or data[at] or data[at + 1] != SMALL_ULONG:
            return 0
        code, kind = data[at + 2], data[at + 3]
        if kind in WIDE:
            start = at + 8
            after = start + int.from_bytes(data[at + 4 : start], "big")
        elif kind in NARROW:
            start = at + 5
            after = start + data[at + 4]
        else:
            return 0
        if code >= DATA:
            return start if code == DATA and after == end and kind in _BINARY else 0
        at = after
    return 0


def find_opaque_properties(data: bytes) -> int:
    """Return the offset of the properties section if the broker can leave it undecoded, else -1.

    Call this only after `find_data_body` has found the body. A message qualifies if the body is
    preceded only by an optional header and by properties without `user-id` and `reply-to`. A
    message that `read` might reject never qualifies.
    """
    try:
        first = 5 + data[4] if data[2] == HEADER else 0
        count, at, end = data[first + 5], first + 6, first + 5 + data[first + 4]
        if (
            data[3] != LIST
            or data[first + 2 : first + 4] != bytes((PROPERTIES, LIST))
            or count > len(_OPAQUE_CONSTRUCTORS)
            or data[end + 2] != DATA
        ):
            return -1
        for kinds in _OPAQUE_CONSTRUCTORS[:count]:
            code = data[at]
            if code not in kinds:
                return -1
            after = at + 1 + (1 + data[at + 1] if code >= TEXT else WIDTHS[code >> 4])
            if code >= TEXT and not data[at + 2 : after].isascii():
                return -1
            at = after
    except IndexError:
        return -1
    return first if at == end else -1


LIST = 0xC0
TEXT = 0xA1
_ID, _NOTHING, _TEXT, _NAME, _TIME, _NUMBER = (
    frozenset(kinds)
    for kinds in (b"@\x44\x53\x80\x98\xa1", b"@", b"@\xa1", b"@\xa3", b"@\x83", b"@\x43\x52\x70")
)
_OPAQUE_CONSTRUCTORS = (
    _ID, _NOTHING, _TEXT, _TEXT, _NOTHING, _ID, _NAME, _NAME, _TIME, _TIME, _TEXT, _NUMBER, _TEXT,
)  # fmt: skip
"""The accepted constructors for each property, by position. `@` (0x40) is null."""


def _section_at(data: bytes, at: int, budget: Budget) -> tuple[int, int]:
    """Return the code of the section at offset `at`, and the offset of its value."""
    budget.spend(1)
    code = _USUAL_DESCRIPTORS.get(data[at : at + 3])
    if code is not None:
        return code, at + 3
    if not data[at]:
        descriptor, start = decode(data, at + 1, budget)
        code = _NAMES.get(descriptor) if isinstance(descriptor, str) else descriptor
        if isinstance(code, int) and HEADER <= code <= FOOTER:
            return code, start
    raise SyntaxInvalid(f"the value at byte {at} of the message is not a section")


def _store_section(result: Sections, code: int, value: Any) -> None:
    if code in {HEADER, PROPERTIES}:
        record = record_of(Described(code, value))
        if isinstance(record, Header):
            result.header = record
        elif isinstance(record, MessageProperties):
            result.properties = record
        return
    if not isinstance(value, dict):
        raise SyntaxInvalid(f"message section 0x{code:02x} is not a map")
    if code == APPLICATION:
        result.application = value
    elif reason := annotation_key_error(value):
        raise SyntaxInvalid(reason)
    elif code == ANNOTATIONS:
        result.annotations = value


def annotation_key_error(annotations: dict[Any, Any]) -> str:
    """Return an error text if an annotation key is not an `x-` symbol (part 3, 3.2.10), else ""."""
    other = [name for name in annotations if type(name) is not Symbol or name[:2] != "x-"]
    return (
        f"annotation keys must be symbols that start with 'x-', not {other!r:.300}" if other else ""
    )


def section(code: int, value: Any) -> bytes:
    """Encode one section from its descriptor code and value."""
    return bytes((0, SMALL_ULONG, code)) + encode(value)


def data_head(size: int) -> bytes:
    """Encode the start of a `data` section for a body of `size` bytes."""
    if size < 256:
        return bytes((0, SMALL_ULONG, DATA, 0xA0, size))
    return bytes((0, SMALL_ULONG, DATA, 0xB0)) + size.to_bytes(4, "big")


class AMQP1Properties(Properties):
    """Properties of a message published over AMQP 1.0, including its original sections."""

    __slots__ = ("sections",)

    sections: bytes

    @classmethod
    def of(cls, properties: Properties, sections: bytes) -> AMQP1Properties:
        """Copy the properties and attach `sections`, the result of `StoredSections.packed`."""
        result = cls(*[getattr(properties, name) for name in FIELDS])
        result.sections = sections
        result.encoded = properties.encoded
        result.checked = properties.checked
        return result

    def with_headers(self, headers: Any) -> AMQP1Properties:
        """Return a copy with different headers and the same sections."""
        return self.of(super().with_headers(headers), self.sections)

    def replace(self, **changes: object) -> AMQP1Properties:
        """Return a copy with the given properties changed and the same sections."""
        return self.of(super().replace(**changes), self.sections)
