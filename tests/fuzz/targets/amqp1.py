"""Fuzz targets for the AMQP 1.0 codec and server."""

from minibroker.errors import SyntaxInvalid
from minibroker.server.amqp1.conversion import lazy_properties, to_properties
from minibroker.wire.amqp import encode_properties
from minibroker.wire.amqp1 import sections, values
from minibroker.wire.amqp1.frames import AMQP1_HEADER, SASL, SASL_HEADER, frame
from minibroker.wire.amqp1.records import (
    Header,
    MessageProperties,
    Open,
    SaslInit,
    decode_record,
    decode_transfer_fast,
)

from ...server.amqp1.conversations import CONVERSATIONS, LOGIN, frame_bodies, play
from ...server.amqp1.test_any_values import ODD_VALUES
from ..target import Target

SEPARATOR = b"\xfe\xfd"
"""Separates frame bodies in an input, so that mutations need not keep the frame sizes right."""
TOKENS = [
    *(bytes((code,)) for code in b"\x00\x40\x41\x42\x43\x44\x45\x52\x53\xa0\xa1\xa3\xc0\xc1\xe0"),
    *(b"\x00\x53" + bytes((code,)) for code in (*range(0x10, 0x19), *range(0x70, 0x79))),
    b"\xe0\x02\xff\x45",
    b"\x00\x53\x75\xa0\x00",
    SEPARATOR,
]


def bodies():
    return list(
        dict.fromkeys(each for frames in CONVERSATIONS.values() for each in frame_bodies(frames))
    )


def decode_value(data):
    value, end = values.decode(data)
    assert values.skip(data, 0) == end
    values.encode(value)
    assert len(repr(value)) <= 1000 * len(data)


def decode_performative(data):
    fast = decode_transfer_fast(data)
    record, end = decode_record(data)
    record.encoded()
    if fast:
        assert (fast[0].handle, fast[0].more, fast[1]) == (record.handle, record.more, end)


def messages():
    payloads = [each[decode_record(each)[1] :] for each in bodies()]
    plain = Header(True).encoded() + MessageProperties("id").encoded()
    return [
        *(each for each in payloads if each and each != MessageProperties("id").encoded()),
        plain + sections.section(sections.DATA, b"a body"),
        2 * sections.section(sections.DATA, b"a body"),
    ]


def convert_message(data):
    start = sections.find_data_body(data)
    lazy = lazy_properties(data, start) if start else None
    lazy_fields = lazy and lazy.as_dict()
    message = sections.read(data)
    properties = to_properties(message)
    encode_properties(properties)
    assert not start or message.body == data[start:]
    assert not lazy or lazy_fields == properties.as_dict()
    assert message.is_data or sections.is_encoded_body(message.body)
    if message.stored.annotations:
        assert len(values.split_map(message.stored.annotations)) == len(message.annotations)


def handshakes():
    plain = frame(0, SaslInit("PLAIN", b"\0guest\0guest", "host").encoded(), SASL)
    opening = frame(0, Open("test").encoded())
    return [LOGIN + opening, SASL_HEADER + plain + AMQP1_HEADER + frame(0, b"") + opening]


def converse(data):
    play([LOGIN + b"".join(frame(0, each) for each in data.split(SEPARATOR))])


def conversations():
    return [SEPARATOR.join(frame_bodies(each)) for each in CONVERSATIONS.values()]


def encoded_values():
    simple = [each for each in ODD_VALUES if each != values.Described([], [])]
    return [*bodies(), *map(values.encode, simple)]


TARGETS = [
    Target("value", decode_value, encoded_values, (SyntaxInvalid,), TOKENS, inputs=2000),
    Target("performative", decode_performative, bodies, (SyntaxInvalid,), TOKENS, inputs=2000),
    Target("message", convert_message, messages, (SyntaxInvalid,), TOKENS, inputs=2000),
    Target(
        "handshake", lambda data: play([data[:30], data[30:]]), handshakes, (), TOKENS, inputs=150
    ),
    Target("session", converse, conversations, (), TOKENS, inputs=200),
]
