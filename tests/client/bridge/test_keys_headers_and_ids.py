"""How a link transforms routing keys, headers and message IDs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any
from unittest.mock import ANY

import pytest

from minibroker.model.message import Message
from minibroker.wire.properties import FIELDS, HOPS_HEADER, Properties
from minibroker_client.bridge.link import BridgeLink
from minibroker_client.bridge.transforms import (
    CHECK_HEADER,
    FILTERED,
    LOOPED,
    OutgoingMessage,
    Transforms,
    topic_pattern,
)
from minibroker_client.exceptions import FrameInvalid

DEFAULTS: dict[str, Any] = {
    "source": "memory://a", "queue": "q", "target": "memory://b", "exchange": "e", "name": "up",
}  # fmt: skip


@dataclass
class FakeDelivery:
    message: Message
    tag: int = 1
    redelivered: bool = False
    consumer: None = None


def outgoing(key: str = "k", body: bytes = b"b", **values: Any) -> OutgoingMessage:
    """Return a transformed message. `values` holds both message properties and link settings."""
    properties = {name: values.pop(name) for name in FIELDS if name in values}
    message = Message("x", key, Properties(**properties), body)
    return Transforms(BridgeLink(**DEFAULTS | values)).outgoing(FakeDelivery(message))


def test_a_message_keeps_its_routing_key_body_and_properties() -> None:
    transformed = outgoing(
        content_type="a/b", priority=3, message_id="m", expiration="9", app_id="a"
    )
    assert (transformed.routing_key, transformed.body) == ("k", b"b")
    assert transformed.values == {
        "content_type": "a/b", "priority": 3, "message_id": "m", "expiration": "9", "app_id": "a",
        "delivery_mode": 2, "headers": {HOPS_HEADER: ["up"], CHECK_HEADER: ANY},
    }  # fmt: skip


def test_user_id_is_not_forwarded() -> None:
    assert "user_id" not in outgoing(user_id="guest").values


def test_the_hops_header_lists_the_links_in_order() -> None:
    for given, hops in (["first"], ["first", "up"]), (7, ["up"]):
        assert outgoing(headers={HOPS_HEADER: given}).values["headers"][HOPS_HEADER] == hops


@pytest.mark.parametrize("hops", [["up"], ["x", "down"], ("down",), "down"])
def test_a_message_that_passed_this_link_or_its_opposite_is_skipped(hops: Any) -> None:
    assert outgoing(headers={HOPS_HEADER: hops}, opposite=["down"]).skipped == LOOPED


def test_only_messages_with_matching_headers_are_forwarded() -> None:
    match = {"kind": "alarm", "level": 3}
    assert outgoing(match_headers=match).skipped == FILTERED
    assert outgoing(headers={"kind": "alarm"}, match_headers=match).skipped == FILTERED
    assert outgoing(headers={**match, "level": 4}, match_headers=match).skipped == FILTERED
    assert outgoing(headers={**match, "more": 1}, match_headers=match).skipped is None


@pytest.mark.parametrize(
    ("settings", "left"),
    [
        ({}, ["a", "b", "x-1"]),
        ({"deny_headers": ["b"]}, ["a", "x-1"]),
        ({"deny_headers": ["x-*", "a"]}, ["b"]),
        ({"allow_headers": ["a", "x-*"]}, ["a", "x-1"]),
        ({"allow_headers": ["a", "x-*"], "deny_headers": ["a"]}, ["x-1"]),
        ({"allow_headers": []}, []),
    ],
)
def test_headers_are_filtered_by_the_allow_and_deny_lists(
    settings: dict[str, Any], left: list[str]
) -> None:
    transformed = outgoing(headers={"a": 1, "b": 2, "x-1": 3}, **settings)
    assert set(transformed.values["headers"]) == {*left, HOPS_HEADER, CHECK_HEADER}


def test_a_fixed_routing_key_takes_precedence() -> None:
    assert outgoing("a", routing_key="all", routing_keys={"a": "b"}).routing_key == "all"


@pytest.mark.parametrize(
    ("key", "new"),
    [("a.b", "exact"), ("a.c", "word"), ("z", "z"), ("a", "a"), ("log.x.y", "log"), ("log", "log")],
)
def test_a_routing_key_is_mapped_exactly_or_by_the_first_pattern(key: str, new: str) -> None:
    keys = {"a.*": "word", "a.b": "exact", "log.#": "log"}
    assert outgoing(key, routing_keys=keys).routing_key == new


@pytest.mark.parametrize(
    ("pattern", "yes", "no"),
    [
        ("a", ["a"], ["", "b", "a.b", "aa"]),
        ("*", ["a", ""], ["a.b"]),
        ("#", ["", "a", "a.b.c"], []),
        ("a.#", ["a", "a.b", "a.b.c"], ["ab", "b.a"]),
        ("#.a", ["a", "b.a", "c.b.a"], ["ba", "a.b"]),
        ("a.#.b", ["a.b", "a.x.b", "a.x.y.b"], ["a", "ab"]),
        ("#.*", ["a", "a.b"], []),
        ("*.#", ["a", "a.b"], []),
        ("a+b.*", ["a+b.c"], ["aab.c"]),
    ],
)
def test_patterns_match_as_in_a_topic_exchange(pattern: str, yes: list[str], no: list[str]) -> None:
    assert [key for key in yes if not topic_pattern(pattern).fullmatch(f".{key}")] == []
    assert [key for key in no if topic_pattern(pattern).fullmatch(f".{key}")] == []


def test_identical_messages_get_different_ids_from_a_source_that_cannot_tell_them_apart() -> None:
    delivery = FakeDelivery(Message("x", "k", Properties(), b"b"))
    runs = [Transforms(BridgeLink(**DEFAULTS)) for _ in range(2)]
    assert len({run.outgoing(delivery).values["message_id"] for run in runs * 2}) == 4


DEATH = {"queue": "work", "reason": "rejected", "count": 1}


@pytest.mark.parametrize(
    ("change", "more_headers", "is_loop"),
    [
        ({}, {}, True),
        ({}, {"x-delivery-count": 2, "timestamp_in_ms": 7}, True),
        ({"message_id": None}, {"amqp-message-id": "m"}, True),
        ({"message_id": None}, {}, False),
        ({"message_id": "answer"}, {}, False),
        ({"body": b"answer"}, {}, False),
        ({"key": "k.dead"}, {}, False),
        ({}, {"x-death": [DEATH | {"count": 2}]}, False),
        ({}, {"x-death": [DEATH | {"queue": "other"}, DEATH]}, False),
    ],
)
def test_only_the_forwarded_message_itself_is_a_loop(change, more_headers, is_loop):
    sent = outgoing(message_id="m", headers={"x-death": [DEATH]})
    values = {"message_id": "m", "headers": sent.values["headers"] | more_headers} | change
    back = outgoing(name="down", opposite=["up"], **values)
    assert back.skipped == (LOOPED if is_loop else None)
    assert is_loop or back.values["headers"][HOPS_HEADER] == ["down"]


@pytest.mark.parametrize(
    ("target", "source", "key"),
    [
        ("mqtt://h/?prefix=site/7", "mqtt://h/?prefix=site", "7.k"),
        ("mqtt://h/?prefix=site/7", "amqp://h/", "site.7.k"),
    ],
)
def test_a_loop_is_found_under_another_mqtt_prefix(target, source, key):
    sent = outgoing(target=target, exchange="", message_id="m")
    back = outgoing(key, source=source, name="down", opposite=["up"], **sent.values)
    assert back.skipped == LOOPED


def test_a_redelivered_message_counts_as_published_before() -> None:
    delivery = FakeDelivery(Message("x", "k", Properties(), b""), redelivered=True)
    assert Transforms(BridgeLink(**DEFAULTS)).outgoing(delivery).published


class Unreadable(Message):
    @property
    def properties(self) -> Properties:
        raise FrameInvalid("no such type")

    @properties.setter
    def properties(self, _: Properties) -> None:
        pass


def test_a_message_that_cannot_be_decoded_is_unfit() -> None:
    delivery = FakeDelivery(Unreadable("x", "k", Properties(), b"b"), tag=5)
    transformed = Transforms(BridgeLink(**DEFAULTS)).outgoing(delivery)
    assert (transformed.tag, transformed.skipped) == (5, None)
    assert "cannot decode the message properties: (501) no such type" in str(transformed.unfit)


def test_many_hashes_in_a_pattern_do_not_backtrack() -> None:
    pattern = topic_pattern("#.a." * 20 + "#.b")
    assert not pattern.fullmatch(".a" * 120)
    assert pattern.fullmatch(".aa.a" * 20 + ".b")
