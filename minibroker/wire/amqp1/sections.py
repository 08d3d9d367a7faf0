"""A message of AMQP 1.0: its sections, and how the broker keeps those that it does not read.

A body that is one section of bytes is the body of the message. All else of the bare message stays
as it came, for a client may have signed it (AMQP 1.0 part 3, 3.2).
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Any

from ...errors import SyntaxInvalid
from ..properties import FIELDS, Properties
from .records import Header, MessageProperties, record_of
from .values import Described, Symbol, decode, encode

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
"""Constructors of bytes, lists and maps, with a length of one byte and of four."""
LONGEST_HEAD = 8
"""Bytes before what is in a section: a shorter message is not worth a look."""


@dataclass(slots=True)
class KeptSections:
    """What the broker keeps of a message beside its body."""

    annotations: bytes = b""
    """Those of the message, without their descriptor."""
    before: bytes = b""
    """What stands before the body, from the properties on."""
    after: bytes = b""
    """What stands behind it."""
    holds_body: bool = False
    """Whether `before` has the body in it, as that was in several pieces."""

    def packed(self) -> bytes:
        """One piece of bytes for all."""
        sizes = _sizes.pack(self.holds_body, len(self.annotations), len(self.before))
        return b"".join((sizes, self.annotations, self.before, self.after))

    @classmethod
    def unpacked(cls, data: bytes) -> KeptSections:
        """What `packed` gave."""
        holds_body, annotations, before = _sizes.unpack_from(data)
        middle = _sizes.size + annotations
        end = middle + before
        return cls(data[_sizes.size : middle], data[middle:end], data[end:], bool(holds_body))


@dataclass(slots=True)
class Sections:
    """A message, read."""

    header: Header = field(default_factory=Header)
    annotations: dict[Any, Any] = field(default_factory=dict)
    properties: MessageProperties = field(default_factory=MessageProperties)
    application: dict[Any, Any] = field(default_factory=dict)
    body: bytes = b""
    is_data: bool = False
    """Whether the body is bytes; else it is encoded sections."""
    kept: KeptSections = field(default_factory=KeptSections)


def read(data: bytes, stored: bool = False) -> Sections:
    """The sections of a message. Raises SyntaxInvalid.

    The annotations of a `stored` one may have any names: earlier versions took them.
    """
    made = Sections(is_data=True)
    at, bare, body, end = 0, -1, -1, len(data)
    pieces: list[bytes] = []
    while at < end:
        start = at
        section, at = decode(data, at)
        code = _code(section, start)
        if code >= PROPERTIES and bare < 0:
            bare = start
        if code == FOOTER:
            made.kept.after, end = data[start:], start
        elif code >= DATA:
            body = start if body < 0 else body
            if code == DATA and isinstance(section.value, bytes):
                pieces.append(section.value)
            else:
                made.is_data = False
        else:
            _take(made, code, section.value, stored)
    if body < 0:
        raise SyntaxInvalid("a message without a body")
    if not made.is_data:
        made.body = data[body:]  # with the footer: it is a section like them
        made.kept.before, made.kept.after = data[bare:body], b""
    elif len(pieces) == 1:
        made.body = pieces[0]
        made.kept.before = data[bare : end - len(made.body)]
    else:
        made.body = b"".join(pieces)
        made.kept.before, made.kept.holds_body = data[bare:end], True
    if made.annotations:
        made.kept.annotations = encode(made.annotations)
    return made


def plain_body(data: bytes) -> int:
    """Where the body of a message begins that ends with one section of bytes; 0 for any other.

    Nothing is decoded: what stands before it may be known.
    """
    at, end = 0, len(data)
    while end - at > LONGEST_HEAD:
        if data[at] or data[at + 1] != SMALL_ULONG:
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
            return start if code == DATA and after == end else 0
        at = after
    return 0


def only_carried(data: bytes) -> int:
    """Where the properties of a message begin that no rule of the broker has to look at; -1 for any
    other message, and for one that `read` may refuse.

    `plain_body` has found its body. Before that such a message has properties without `user-id` and
    `reply-to`, maybe a header, and nothing else.
    """
    try:
        first = 5 + data[4] if data[2] == HEADER else 0
        count, at, end = data[first + 5], first + 6, first + 5 + data[first + 4]
        if (
            data[3] != LIST
            or data[first + 2 : first + 4] != bytes((PROPERTIES, LIST))
            or count > len(_CARRIED)
            or data[end + 2] != DATA
        ):
            return -1
        for kinds in _CARRIED[:count]:
            code = data[at]
            if code not in kinds:
                return -1
            after = at + 1 + (1 + data[at + 1] if code >= TEXT else _WIDTHS[code >> 4])
            if code >= TEXT and not data[at + 2 : after].isascii():
                return -1
            at = after
    except IndexError:
        return -1
    return first if at == end else -1


LIST = 0xC0
TEXT = 0xA1
_WIDTHS = {4: 0, 5: 1, 7: 4, 8: 8, 9: 16}
"""By the first half of a constructor how many bytes follow it."""
_ID, _NOTHING, _TEXT, _NAME, _TIME, _NUMBER = (
    frozenset(kinds)
    for kinds in (b"@\x44\x53\x80\x98\xa1", b"@", b"@\xa1", b"@\xa3", b"@\x83", b"@\x43\x52\x70")
)
_CARRIED = (
    _ID, _NOTHING, _TEXT, _TEXT, _NOTHING, _ID, _NAME, _NAME, _TIME, _TIME, _TEXT, _NUMBER, _TEXT,
)  # fmt: skip
"""By the place of a property the constructors that are looked for; `@` is null."""


def _code(section: object, start: int) -> int:
    if isinstance(section, Described):
        descriptor = section.descriptor
        code = _NAMES.get(descriptor) if isinstance(descriptor, str) else descriptor
        if isinstance(code, int) and HEADER <= code <= FOOTER:
            return code
    raise SyntaxInvalid(f"what stands at byte {start} of a message is no section")


def _take(made: Sections, code: int, value: Any, stored: bool) -> None:
    if code in {HEADER, PROPERTIES}:
        record = record_of(Described(code, value))
        if isinstance(record, Header):
            made.header = record
        elif isinstance(record, MessageProperties):
            made.properties = record
        return
    if not isinstance(value, dict):
        raise SyntaxInvalid(f"section 0x{code:02x} of a message is no map")
    if code == APPLICATION:
        made.application = value
    elif not stored and (reason := reserved(value)):
        raise SyntaxInvalid(reason)
    elif code == ANNOTATIONS:
        made.annotations = value


def reserved(annotations: dict[Any, Any]) -> str:
    """What is wrong with the names of annotations (part 3, 3.2.10); empty where nothing is."""
    other = [name for name in annotations if type(name) is not Symbol or name[:2] != "x-"]
    return f"annotations are called by symbols 'x-...', not {other!r:.300}" if other else ""


def section(code: int, value: Any) -> bytes:
    """One section as bytes."""
    return bytes((0, SMALL_ULONG, code)) + encode(value)


def data_head(size: int) -> bytes:
    """What stands before a body of so many bytes."""
    if size < 256:
        return bytes((0, SMALL_ULONG, DATA, 0xA0, size))
    return bytes((0, SMALL_ULONG, DATA, 0xB0)) + size.to_bytes(4, "big")


class KeptProperties(Properties):
    """The properties of a message that came over AMQP 1.0, with all that AMQP 0-9-1 has no place
    for.
    """

    __slots__ = ("sections",)

    sections: bytes

    @classmethod
    def of(cls, properties: Properties, sections: bytes) -> KeptProperties:
        """The same properties with these sections, `KeptSections` and packed."""
        made = cls(*[getattr(properties, name) for name in FIELDS])
        made.sections = sections
        made.encoded = properties.encoded
        made.checked = properties.checked
        return made

    def with_headers(self, headers: Any) -> KeptProperties:
        """A copy with other headers and the same sections."""
        return self.of(super().with_headers(headers), self.sections)

    def replace(self, **changes: object) -> KeptProperties:
        """A copy with some properties changed and the same sections."""
        return self.of(super().replace(**changes), self.sections)
