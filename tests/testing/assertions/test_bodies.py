"""Decoding of message bodies by content type."""

from __future__ import annotations

import pickle
import zlib

import msgpack
import pytest

from minibroker import PLAIN, Properties
from minibroker.model.channel import Channel
from minibroker.testing import TestBroker
from minibroker.testing.watching.messages import decoded


def test_a_body_without_a_content_type_stays_bytes() -> None:
    assert decoded(b'{"a": 1}', PLAIN) == b'{"a": 1}'


def test_body_with_an_unknown_content_type_stays_bytes() -> None:
    assert decoded(b"x", Properties(content_type="image/png")) == b"x"


def test_text_is_decoded_by_its_encoding() -> None:
    assert decoded("ä".encode(), Properties(content_type="text/plain")) == "ä"
    latin = Properties(content_type="text/plain", content_encoding="latin-1")
    assert decoded("ä".encode("latin-1"), latin) == "ä"


@pytest.mark.parametrize("encoding", [None, "utf-8"])
def test_json_is_decoded_with_and_without_an_encoding(encoding: str | None) -> None:
    properties = Properties(content_type="application/json", content_encoding=encoding)
    assert decoded(b'{"a": [1, null]}', properties) == {"a": [1, None]}


def test_msgpack_is_decoded() -> None:
    properties = Properties(content_type="application/x-msgpack", content_encoding="binary")
    assert decoded(msgpack.packb({"a": [1, "x"]}), properties) == {"a": [1, "x"]}


def test_pickled_body_is_not_decoded() -> None:
    body = pickle.dumps({"a": 1})
    properties = Properties(
        content_type="application/x-python-serialize", content_encoding="binary"
    )
    assert decoded(body, properties) == body


def test_kombu_zlib_body_is_decompressed() -> None:
    properties = Properties(
        content_type="application/json", headers={"compression": "application/x-gzip"}
    )
    assert decoded(zlib.compress(b"[1]"), properties) == [1]
    bare = Properties(headers={"compression": "application/x-gzip"})
    assert decoded(zlib.compress(b"[1]"), bare) == b"[1]"


@pytest.mark.parametrize(
    ("body", "properties"),
    [
        (b"{", Properties(content_type="application/json")),
        (b"\xff", Properties(content_type="application/json")),
        (b"\xff", Properties(content_type="text/plain")),
        (b"a", Properties(content_type="text/plain", content_encoding="no-such")),
        (b"\xc1", Properties(content_type="application/x-msgpack")),
        (b"a", Properties(headers={"compression": "application/x-gzip"})),
        (b"a", Properties(headers={"compression": "no-such"})),
    ],
)
def test_undecodable_body_stays_bytes(body: bytes, properties: Properties) -> None:
    assert decoded(body, properties) == body


def test_non_string_compression_header_is_ignored() -> None:
    properties = Properties(content_type="application/json", headers={"compression": 7})
    assert decoded(b"[1]", properties) == [1]


def test_body_predicate_is_not_called_for_unrelated_messages(
    broker: TestBroker, channel: Channel
) -> None:
    def is_seven(order) -> bool:
        return order["id"] == 7

    channel.publish("", "log", b"started")
    with pytest.raises(AssertionError, match="routing_key differs"):
        broker.assert_published(routing_key="orders", body=is_seven)
    channel.publish("", "orders", b'{"id": 7}', Properties(content_type="application/json"))
    broker.assert_published(routing_key="orders", body=is_seven, times=1)
    broker.assert_published(content_type="application/json", body=is_seven, times=1)


def test_assert_not_published_finds_json_without_a_content_type(
    broker: TestBroker, channel: Channel
) -> None:
    channel.publish("", "orders", b'{"id": 7}')
    channel.publish("", "orders", b"\xff")
    broker.assert_not_published(body={"id": 8})
    broker.assert_not_published(routing_key="bills", body={"id": 7})
    with pytest.raises(AssertionError, match="a message was unexpectedly published"):
        broker.assert_not_published(body={"id": 7})


def test_times_0_finds_dead_lettered_json_without_a_content_type(
    broker: TestBroker, channel: Channel
) -> None:
    channel.declare_queue("brief", arguments={"x-max-length": 0, "x-dead-letter-exchange": ""})
    channel.publish("", "brief", b'{"id": 7}')
    broker.assert_dead_lettered(body={"id": 8}, times=0)
    channel.declare_queue("bills")
    broker.assert_dead_lettered("bills", body={"id": 7}, times=0)
    with pytest.raises(AssertionError, match="1 message was dead-lettered .*, expected 0"):
        broker.assert_dead_lettered(body={"id": 7}, times=0)


@pytest.mark.parametrize(
    ("content_type", "body", "value"),
    [
        ("application/json; charset=utf-8", '["ä"]'.encode(), ["ä"]),
        ("Application/JSON", b"[1]", [1]),
        ("application/cloudevents+json;charset=UTF-8", b"[1]", [1]),
        ('Text/Plain; Charset="ISO-8859-1"', b"\xe4", "ä"),
        ("Application/X-Python-Serialize; v=4", b"K\x07.", b"K\x07."),  # never unpickled
    ],
)
def test_a_content_type_may_have_any_case_and_parameters(
    broker: TestBroker, channel: Channel, content_type: str, body: bytes, value: object
) -> None:
    channel.publish("", "orders", body, Properties(content_type=content_type))
    broker.assert_published(body=value)
    broker.assert_published(body=body)
