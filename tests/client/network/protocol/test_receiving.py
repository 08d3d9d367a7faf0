"""How the client handles incoming AMQP 0-9-1 frames."""

from __future__ import annotations

import struct
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker import Broker, Properties
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.frames import content_frames, method_frame
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client.exceptions import FrameInvalid, SyntaxInvalid, UnexpectedFrame
from minibroker_client.network.protocol.deliveries import CACHE_SIZE, Route

from ....support.direct_reads import read_mixed
from .pair import Pair

if TYPE_CHECKING:
    from minibroker_client.network.protocol.channel import ProtocolChannel

PLAIN = encode_properties(Properties())
LARGE = bytes(range(251)) * 2000


@pytest.fixture
def channel(pair: Pair) -> ProtocolChannel:
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    channel.consume("q", pair.deliveries.append, tag="t")
    return channel


def delivery(body: bytes, tag: int = 1, consumer: str = "t", frame_max: int = 131_072) -> bytes:
    method = spec.BasicDeliver(consumer, tag, False, "e", "k")
    return b"".join(content_frames(1, method, PLAIN, body, frame_max))


def bodies(pair: Pair) -> list[bytes]:
    return [each.body for each in pair.client.inbox]


@given(st.data())
def test_deliveries_are_read_however_they_are_cut(data: st.DataObject) -> None:
    with Broker() as broker:
        pair = Pair(broker).open()
        channel = pair.channel()
        channel.call(QueueDeclare("q"))
        channel.consume("q", pair.deliveries.append, tag="t")
        bodies_ = [b"", b"one", b"two", b"three", bytes(5000), b"", b"\xce" * 30]
        stream = b"".join(
            delivery(body, tag, frame_max=data.draw(st.sampled_from([64, 131_072])))
            for tag, body in enumerate(bodies_, 1)
        )
        cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=5)))
        for begin, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
            pair.client.receive(stream[begin:end])
        assert bodies(pair) == bodies_
        assert [each.tag for each in pair.client.inbox] == [*range(1, 8)]


def test_repeated_routes_share_one_object(pair: Pair, channel: ProtocolChannel) -> None:
    pair.client.receive(delivery(b"1") + delivery(b"2", 2))
    first, second = pair.client.inbox
    assert first.route is second.route
    assert first.properties == Properties()


def test_the_route_cache_is_bounded_and_skips_long_routes(
    pair: Pair, channel: ProtocolChannel
) -> None:
    for number in range(CACHE_SIZE + 10):
        method = spec.BasicDeliver("t", number + 1, False, "e", str(number))
        pair.client.receive(b"".join(content_frames(1, method, PLAIN, b"x", 131_072)))
    assert len(pair.client.reader._routes) <= CACHE_SIZE
    known = len(pair.client.reader._routes)
    long = encode_properties(Properties(headers={"h": "x" * 200}))
    method = spec.BasicDeliver("t", 9999, False, "e", "k")
    pair.client.receive(b"".join(content_frames(1, method, long, b"x", 131_072)))
    assert len(pair.client.reader._routes) == known


def test_a_delivery_for_an_unknown_consumer_is_dropped(
    pair: Pair, channel: ProtocolChannel
) -> None:
    pair.client.receive(delivery(b"1", consumer="nobody"))
    pair.client.receive(delivery(bytes(300), 2, consumer="nobody", frame_max=64))
    method = spec.BasicDeliver("t", 1, False, "e", "k")
    pair.client.receive(b"".join(content_frames(7, method, PLAIN, b"x", 131_072)))
    assert bodies(pair) == []
    assert not pair.client.closed


@pytest.mark.parametrize(
    ("data", "kind", "text"),
    [
        (b"\x09\x00\x00\x00\x00\x00\x00\xce", FrameInvalid, "unknown frame type 9"),
        (b"\x01\x00\x00\x00\x00\x00\x00\x00", FrameInvalid, "invalid end marker"),
        (b"\x01\x00\x00\x7f\xff\xff\xff\x00", FrameInvalid, "exceeds the limit"),
        (b"\x01\x00\x00\x00\x00\x00\x04\xff\xff\xff\xff\xce", Exception, "unknown method"),
        (b"AMQP\x00\x00\x09\x01", FrameInvalid, "different protocol version"),
    ],
)
def test_a_malformed_frame_closes_the_connection(
    pair: Pair, data: bytes, kind: type[Exception], text: str
) -> None:
    pair.client.receive(data)
    assert pair.client.closed
    with pytest.raises(kind, match=text):
        pair.client.ensure_open()


def test_deliveries_before_a_malformed_frame_are_kept(pair, channel):
    channel.consume("q", pair.deliveries.append, tag="auto", no_ack=True)
    pair.client.receive(delivery(b"1", consumer="auto") + b"\xff" * 8)
    assert isinstance(pair.client.reason, FrameInvalid)
    assert bodies(pair) == [b"1"]


def test_a_response_in_another_protocol_is_quoted_in_the_error(broker: Broker) -> None:
    pair = Pair(broker)
    pair.client.receive(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    with pytest.raises(
        FrameInvalid, match="response is not AMQP 0-9-1: it begins with b'HTTP/1.1'"
    ):
        pair.client.opened.result()


@pytest.mark.parametrize(
    ("payload", "kind", "text"),
    [
        (struct.pack(">BHI", 2, 1, 3) + b"abc\xce", FrameInvalid, "too short"),
        (struct.pack(">BHI", 3, 1, 3) + b"abc\xce", FrameInvalid, "longer than its header"),
    ],
)
def test_broken_content_ends_the_connection(
    pair: Pair, channel: ProtocolChannel, payload: bytes, kind: type[Exception], text: str
) -> None:
    pair.client.receive(method_frame(1, spec.BasicDeliver("t", 1, False, "e", "k")) + payload)
    assert pair.client.closed
    with pytest.raises(kind, match=text):
        pair.client.ensure_open()


def test_content_for_a_channel_that_is_closed_is_ignored(pair: Pair) -> None:
    pair.client.receive(delivery(bytes(200), frame_max=64))
    returned = spec.BasicReturn(312, "NO_ROUTE", "e", "k")
    pair.client.receive(b"".join(content_frames(1, returned, PLAIN, b"x", 131_072)))
    assert not pair.client.closed
    assert not pair.client.urgent


def test_an_unrequested_get_ok_is_dropped(pair: Pair, channel: ProtocolChannel) -> None:
    method = spec.BasicGetOk(5, False, "e", "k", 0)
    pair.client.receive(b"".join(content_frames(1, method, PLAIN, b"x", 131_072)))
    assert not pair.client.closed


def test_properties_are_decoded_or_rejected() -> None:
    assert Route("e", "k", b"").properties == Properties()
    assert Route("e", "k", encode_properties(Properties(type="x"))).properties.type == "x"
    with pytest.raises(SyntaxInvalid):
        _ = Route("e", "k", b"\xff").properties


def test_nothing_is_read_after_the_connection_closes(pair: Pair) -> None:
    close = method_frame(0, spec.ConnectionClose(320, "bye"))
    pair.client.receive(close + b"\xff" * 20)
    assert isinstance(pair.client.error, Exception)
    assert "bye" in str(pair.client.error)


def test_out_of_order_replies_reach_the_right_request(pair: Pair, channel: ProtocolChannel) -> None:
    methods = [
        spec.BasicConsume("q", "a"), spec.BasicConsume("q", "b"), spec.BasicCancel("t"),
        spec.BasicCancel(""), spec.TxCommit(), spec.BasicGet("q"), spec.BasicQos(0, 1),
    ]  # fmt: skip
    answers = [
        spec.BasicConsumeOk("a"), spec.BasicConsumeOk("b"), spec.BasicCancelOk("t"),
        spec.BasicCancelOk(""), spec.TxCommitOk(), None, spec.BasicQosOk(),
    ]  # fmt: skip
    requests = [channel.request(each) for each in methods]
    for answer in reversed(answers):
        pair.client.receive(method_frame(1, spec.BasicGetEmpty() if answer is None else answer))
    assert [repr(each.result()) for each in requests] == [repr(each) for each in answers]


@pytest.mark.parametrize("length", [9, 14, 30, 255])
def test_a_consumer_tag_that_overruns_its_frame_ends_the_connection(pair, channel, length):
    data = bytearray(delivery(b"body"))
    data[11] = length
    pair.client.receive(bytes(data))
    assert isinstance(pair.client.reason, FrameInvalid | SyntaxInvalid)


def test_a_reply_to_another_method_ends_the_connection(pair, channel):
    pending = channel.request(QueueDeclare("q"))
    pair.client.receive(method_frame(1, spec.BasicQosOk()))
    with pytest.raises(UnexpectedFrame):
        pending.result()


def direct_receiver(pair):
    reader = pair.client.reader
    return SimpleNamespace(
        receive=pair.client.receive,
        direct_buffer=reader.direct_buffer,
        direct_buffer_updated=reader.frames.direct_buffer_updated,
    )


@pytest.mark.parametrize("seed", range(5))
def test_any_mix_of_direct_and_ordinary_reads_gives_the_same_bodies(pair, channel, seed):
    sent = [LARGE, b"small", LARGE[::-1] * 5, b"\xce" * 300_000]
    data = b"".join(delivery(body, frame_max=1 << 20) for body in sent)
    assert read_mixed(direct_receiver(pair), data, seed) > 0
    assert bodies(pair) == sent


def test_an_invalid_end_marker_after_direct_reads_delivers_nothing(pair, channel):
    assert read_mixed(direct_receiver(pair), delivery(LARGE, frame_max=1 << 20)[:-1] + b"x", None)
    assert "invalid end marker" in str(pair.client.reason)
    assert bodies(pair) == []
