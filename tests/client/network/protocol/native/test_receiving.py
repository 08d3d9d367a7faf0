"""How the client handles incoming native protocol frames."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker import Broker, Properties
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker.wire.native import (
    CREDIT,
    DELIVER,
    GOT,
    HEARTBEAT_FRAME,
    PART,
    RETURN,
    Reader,
    frame,
    pack_properties,
)
from minibroker_client.exceptions import AMQPError, SyntaxInvalid, UnexpectedFrame
from minibroker_client.network.protocol.deliveries import CACHE_SIZE
from minibroker_client.network.protocol.native_client import MAX_CACHED_PROPERTIES

from ..pair import Pair

if TYPE_CHECKING:
    from minibroker_client.network.protocol.channel import ProtocolChannel

ROUTE = ["e", "k", b"", False]


@pytest.fixture
def pair(broker: Broker) -> Pair:
    return Pair(broker, "native").open()


@pytest.fixture
def channel(pair: Pair) -> ProtocolChannel:
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    channel.consume("q", pair.deliveries.append, tag="t")
    return channel


def test_a_batch_has_consecutive_delivery_tags(pair: Pair, channel: ProtocolChannel) -> None:
    again = ["e", "k", b"", True]
    pair.client.receive(frame([DELIVER, 1, "t", 5, [ROUTE, b"1", b"2", again, b"3"]]))
    seen = [(each.tag, each.redelivered, each.body) for each in pair.client.inbox]
    assert seen == [(5, False, b"1"), (6, False, b"2"), (7, True, b"3")]
    assert channel.last_tag == 7


def test_entry_information_is_decoded_apart_from_the_flag(
    pair: Pair, channel: ProtocolChannel
) -> None:
    info = [1000, 7, "epoch", None, 2000, 1000]
    first, again = (["e", "k", b"", [flag, *info, "a later field"]] for flag in (False, True))
    pair.client.receive(frame([DELIVER, 1, "t", 1, [first, b"1", again, 1]]))
    pair.client.receive(frame([PART, 1, b"2"]))
    seen = [(each.redelivered, list(each.info), each.body) for each in pair.client.inbox]
    assert seen == [(False, info, b"1"), (True, info, b"2")]


def test_a_delivery_for_an_unknown_consumer_returns_its_credit(broker: Broker) -> None:
    pair = Pair(broker, "native", options={"credit": 100}).open()
    channel = pair.channel()
    pair.take()
    pair.client.receive(frame([DELIVER, 1, "nobody", 1, [ROUTE, bytes(60)]]))
    [payload] = Reader(100).feed(pair.take())
    assert payload == [CREDIT, 0, 60]
    pair.client.receive(frame([DELIVER, 9, "t", 1, [ROUTE, b"x"]]))
    assert not pair.client.inbox
    assert channel.last_tag == 1


def test_a_large_delivery_for_an_unknown_consumer_returns_its_credit(broker: Broker) -> None:
    pair = Pair(broker, "native", options={"credit": 100}).open()
    pair.channel()
    pair.client.receive(frame([DELIVER, 1, "nobody", 1, [ROUTE, 60]]) + frame([PART, 1, bytes(60)]))
    assert Reader(100).feed(pair.take()) == [[CREDIT, 0, 60]]


def test_parts_are_put_together(pair: Pair, channel: ProtocolChannel) -> None:
    pair.client.receive(frame([DELIVER, 1, "t", 1, [ROUTE, b"small", 6]]))
    pair.client.receive(frame([PART, 1, b"abc"]) + HEARTBEAT_FRAME + frame([PART, 1, b"def"]))
    assert [each.body for each in pair.client.inbox] == [b"small", b"abcdef"]
    pair.client.receive(frame([DELIVER, 1, "nobody", 3, [ROUTE, 3]]) + frame([PART, 1, b"abc"]))
    assert len(pair.client.inbox) == 2


def test_a_returned_message_may_come_in_parts(pair: Pair, channel: ProtocolChannel) -> None:
    pair.client.receive(frame([RETURN, 1, 312, "NO_ROUTE", ROUTE, 4]) + frame([PART, 1, b"back"]))
    pair.drain()
    assert pair.returned[0].message.body == b"back"


def test_frames_for_a_closed_channel_are_ignored(pair: Pair) -> None:
    for payload in ([GOT, 9, 1, 0, ROUTE, b"x"], [PART, 9, b"x"], [RETURN, 9, 312, "", ROUTE, 5]):
        pair.client.receive(frame(payload))
    pair.client.receive(frame([RETURN, 9, 312, "", ROUTE, b"x"]))
    assert not pair.client.closed
    assert not pair.client.urgent


def test_a_part_that_was_not_announced_ends_the_connection(
    pair: Pair, channel: ProtocolChannel
) -> None:
    pair.client.receive(frame([PART, 1, b"x"]))
    with pytest.raises(UnexpectedFrame, match="without an announced body"):
        pair.client.ensure_open()


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 70_000) | st.text(max_size=4)
    | st.binary(max_size=4),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=6,
)  # fmt: skip


FRAMES = st.tuples(st.integers(0, 12), st.integers(0, 2), st.lists(VALUES, max_size=4))


@given(st.lists(FRAMES, max_size=4))
def test_any_frame_is_understood_or_ends_the_connection(payloads: list[Any]) -> None:
    with Broker() as broker:
        pair = Pair(broker, "native").open()
        channel = pair.channel()
        channel.consume(channel.call(QueueDeclare("q")).queue, pair.deliveries.append, tag="t")
        for kind, number, rest in payloads:
            pair.client.receive(frame([kind, number, *rest]))
        if pair.client.closed:
            with pytest.raises(AMQPError):
                pair.client.ensure_open()


def test_the_same_three_fields_are_the_same_route(pair: Pair) -> None:
    route_of = pair.client.route_of
    route = route_of(["e", "k", b"", False])
    assert route_of(["e", "k", b"", True]) is route
    assert route_of(["e", "l", b"", False]) is not route
    assert route.properties == Properties()


def test_long_routes_are_not_cached_and_a_full_cache_is_cleared(pair: Pair) -> None:
    route_of = pair.client.route_of
    long = pack_properties(Properties(headers={"h": "x" * MAX_CACHED_PROPERTIES}))
    assert route_of(["e", "k", long]) is not route_of(["e", "k", long])
    first = route_of(["first", "k", b""])
    for number in range(CACHE_SIZE):
        route_of(["e", str(number), b""])
    assert route_of(["first", "k", b""]) is not first


def test_malformed_properties_raise_on_first_access(pair: Pair) -> None:
    route = pair.client.route_of(["e", "k", b"\xc1"])
    with pytest.raises(SyntaxInvalid):
        _ = route.properties
