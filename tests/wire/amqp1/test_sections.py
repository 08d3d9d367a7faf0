"""AMQP 1.0 message sections: decoding, and preserving the original bytes."""

from __future__ import annotations

import pytest

from minibroker.errors import SyntaxInvalid
from minibroker.wire.amqp1.records import Header, MessageProperties
from minibroker.wire.amqp1.sections import (
    ANNOTATIONS,
    APPLICATION,
    DATA,
    FOOTER,
    SEQUENCE,
    VALUE,
    StoredSections,
    find_data_body,
    read,
    section,
)
from minibroker.wire.amqp1.values import MAX_ITEMS, Symbol

from ...fuzz.cost import cost_of

HEAD = Header(durable=True, ttl=5).encoded() + section(ANNOTATIONS, {Symbol("x-opt-a"): 1})
BARE = MessageProperties(message_id="m", subject="s").encoded() + section(APPLICATION, {"k": "v"})
END = section(FOOTER, {Symbol("x-hash"): b"\x01"})
BODIES = {
    "bytes": (section(DATA, b"body"), b"body", True),
    "no bytes": (section(DATA, b""), b"", True),
    "many bytes": (section(DATA, bytes(300)), bytes(300), True),
    "several": (section(DATA, b"bo") + section(DATA, b"dy"), b"body", True),
    "a value": (section(VALUE, "text"), section(VALUE, "text") + END, False),
    "sequences": (2 * section(SEQUENCE, [1]), 2 * section(SEQUENCE, [1]) + END, False),
}


def bare(stored: StoredSections, body: bytes) -> bytes:
    """Reassemble the bare message and its footer."""
    return stored.before + (b"" if stored.holds_body else body) + stored.after


@pytest.mark.parametrize("name", BODIES)
def test_the_bare_message_and_its_footer_are_preserved(name: str) -> None:
    encoded, body, is_data = BODIES[name]
    message = read(HEAD + BARE + encoded + END)
    assert (message.body, message.is_data) == (body, is_data)
    assert (message.header.ttl, message.properties.subject) == (5, "s")
    assert (message.annotations, message.application) == ({"x-opt-a": 1}, {"k": "v"})
    stored = StoredSections.unpacked(message.stored.packed())
    assert stored == message.stored
    assert bare(stored, message.body) == BARE + encoded + END


@pytest.mark.parametrize("body", [section(DATA, b"body"), section(VALUE, None)])
def test_sections_in_the_wrong_order_are_sorted(body):
    assert read(END + body + BARE + HEAD) == read(HEAD + BARE + body + END)


def test_a_body_is_enough() -> None:
    assert bare(read(section(DATA, b"b")).stored, b"b") == section(DATA, b"b")


@pytest.mark.parametrize("code", [SEQUENCE, VALUE, FOOTER])
def test_the_body_and_the_footer_are_not_decoded(code):
    data = BARE + section(SEQUENCE, []) + section(code, [[]] * (MAX_ITEMS + 1))
    assert cost_of(read, data).steps < 500
    assert data.endswith(read(data).body)


@pytest.mark.integration
@pytest.mark.parametrize("part", [section(APPLICATION, {}), section(DATA, b"")])
def test_the_number_of_sections_is_limited(part):
    data = part * (MAX_ITEMS + 1) + section(DATA, b"body")
    assert not find_data_body(data)
    with pytest.raises(SyntaxInvalid, match="too many values"):
        read(data)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        HEAD,
        END,
        b"\x40",
        section(0x20, []),
        section(APPLICATION, [1]) + section(DATA, b""),
        section(VALUE, "text")[:-1],
    ],
)
def test_a_malformed_message_is_rejected(data: bytes) -> None:
    with pytest.raises(SyntaxInvalid):
        read(data)
