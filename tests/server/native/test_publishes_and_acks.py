"""Batched publishes, multi-part bodies, ack ranges, and the fast path for repeated frames."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker import Broker, Properties
from minibroker.model.flow_control import LOG_BEHIND
from minibroker.server import ServerSettings
from minibroker.wire.amqp import spec
from minibroker.wire.native import (
    ACK,
    GOT,
    METHOD,
    PART,
    PUBLISH,
    RETURN,
    frame,
    pack_properties,
    part_frames,
)
from minibroker.wire.properties import PLAIN

from ...support.invariants import check_invariants
from .native_pair import NativeClient

if TYPE_CHECKING:
    from collections.abc import Callable


def test_each_body_in_a_batch_uses_the_preceding_route(native: NativeClient) -> None:
    native.declare("r")
    packed = pack_properties(Properties(priority=3))
    native.send([
        PUBLISH, 1, [["", "q", b"", False], b"1", b"2", ["", "r", packed, False], b"3"],
    ])  # fmt: skip
    assert (native.ready("q"), native.ready("r")) == (2, 1)
    [[kind, _, tag, left, route, body]] = native.send_method(1, spec.BasicGet("r", no_ack=True))
    assert (kind, tag, left, body) == (GOT, 1, 0, b"3")
    assert route == ["", "r", packed, False]


def test_confirms_are_cumulative(native: NativeClient) -> None:
    native.ask(1, spec.ConfirmSelect())
    received = native.publish(1, b"1", b"2", b"3")
    assert received == [[METHOD, 1, spec.BasicAck(3, multiple=True)]]


def test_a_mandatory_message_is_returned_before_its_confirm(native: NativeClient) -> None:
    native.ask(1, spec.ConfirmSelect())
    received = native.publish(1, b"back", key="nowhere", mandatory=True)
    assert received == [
        [RETURN, 1, 312, "NO_ROUTE", ["", "nowhere", b"", False], b"back"],
        [METHOD, 1, spec.BasicAck(1)],
    ]


def test_messages_before_a_rejected_one_are_published_and_later_ones_are_not(
    native: NativeClient,
) -> None:
    received = native.send([
        PUBLISH, 1,
        [["", "q", b"", False], b"1", ["no", "q", b"", False], b"2", ["", "q", b"", False], b"3"],
    ])  # fmt: skip
    assert received[0][2].reply_code == 404
    native.send_method(1, spec.ChannelCloseOk())
    native.ask(1, spec.ChannelOpen())
    assert native.ready() == 1


@pytest.mark.parametrize("size", [0, 1, 7999, 8000, 20_000])
def test_a_body_may_come_in_parts(broker: Broker, size: int) -> None:
    client = NativeClient(broker, ServerSettings(native_frame_max=8192)).open(1)
    client.declare()
    body = bytes(range(256)) * (size // 256 + 1)
    body = body[:size]
    client.send([PUBLISH, 1, [["", "q", b"", False], size]])
    for at in range(0, size, 3000):
        client.send([PART, 1, body[at : at + 3000]])
    received = client.send_method(1, spec.BasicGet("q", no_ack=True))
    parts = b"".join(each[2] for each in received[1:])
    got = received[0][-1]
    assert (got if isinstance(got, bytes) else parts) == body
    assert isinstance(got, bytes) or got == size


def test_no_other_frame_is_allowed_between_parts(native: NativeClient, broker: Broker) -> None:
    native.send([PUBLISH, 1, [["", "q", b"", False], 10]])
    assert native.publish(1, b"x")[0][2].reply_code == 505
    other = NativeClient(broker).open(1)
    other.send([PUBLISH, 1, [["", "q", b"", False], 10]])
    assert other.send_method(1, spec.BasicQos())[0][2].reply_code == 505


def test_a_body_longer_than_announced_is_rejected(native: NativeClient) -> None:
    native.send([PUBLISH, 1, [["", "q", b"", False], 10]])
    assert native.send([PART, 1, bytes(11)])[0][2].reply_code == 501


@pytest.mark.parametrize("payload", [[PART, 1, "text"], [PART, 1], [PART, 1, b"", b""]])
def test_a_part_is_one_bin(native: NativeClient, payload: list[Any]) -> None:
    native.send([PUBLISH, 1, [["", "q", b"", False], 10]])
    assert native.send(payload)[0][2].reply_code == 502


def test_an_oversized_message_is_rejected_when_announced(broker: Broker) -> None:
    client = NativeClient(broker).open(1)
    client.declare()
    most = client.server.channels[1].model.max_message_size
    [[_, number, close]] = client.send([PUBLISH, 1, [["", "q", b"", False], most + 1]])
    assert (number, close.reply_code) == (1, 406)
    assert client.send([PART, 1, b"ignored"]) == []


def test_names_are_counted_in_bytes(native: NativeClient) -> None:
    assert native.publish(1, b"x", key="q" * 255) == []
    [[_, _, close]] = native.publish(1, b"x", key="é" * 128)
    assert close.reply_code == 502


def test_properties_that_cannot_be_persisted_are_rejected(
    make_broker: Callable[..., Broker], tmp_path: Any
) -> None:
    broker = make_broker(data=tmp_path / "data")
    client = NativeClient(broker).open(1)
    client.declare(durable=True)
    packed = pack_properties(Properties(delivery_mode=2, headers={"a": [1]}))
    assert client.publish(1, b"x", properties=packed) == []
    assert client.ready() == 1


@given(st.data())
def test_ack_ranges_settle_exactly_their_tags(data: st.DataObject) -> None:
    with Broker() as broker:
        client = NativeClient(broker).open(1)
        client.declare()
        client.publish(1, *[b"%d" % number for number in range(12)])
        client.ask(1, spec.BasicQos())
        client.send_method(1, spec.BasicConsume("q", "t"))
        left = list(range(1, 13))
        while left:
            first = data.draw(st.sampled_from(left))
            last = first
            while last + 1 in left and data.draw(st.booleans()):
                last += 1
            assert client.send([ACK, 1, [first, last]]) == []
            left = [tag for tag in left if not first <= tag <= last]
            assert list(client.server.channels[1].model._unacked) == left
        check_invariants(broker)


def test_an_unknown_tag_in_a_range_closes_the_channel(native: NativeClient) -> None:
    native.publish(1, b"1", b"2")
    native.send_method(1, spec.BasicConsume("q", "t"))
    [[_, number, close]] = native.send([ACK, 1, [1, 7]])
    assert (number, close.reply_code, close.method_id) == (1, 406, 80)
    assert "unknown delivery tag 3" in close.reply_text


def test_properties_that_repeat_are_decoded_once(native: NativeClient, broker: Broker) -> None:
    packed = pack_properties(Properties(message_id="1"))
    native.publish(1, b"1", properties=packed)
    native.publish(1, b"2", properties=bytes(bytearray(packed)))
    queue = broker.vhosts["/"].queues["q"]
    first = queue.get()
    second = queue.get()
    assert first is not None
    assert second is not None
    assert first.message.properties is second.message.properties
    assert PLAIN.packed in {None, b""}
    for entry in (first, second):
        queue.delivered_manual_ack += 1
        entry.consumer = None
        queue.acked += 1


@pytest.mark.parametrize("step", [1, 2, 3, 7, 19, 1000, 1 << 20])
def test_repeated_single_publishes_keep_their_bodies_however_they_are_split(
    broker: Broker, step: int
) -> None:
    client = NativeClient(broker).open(1)
    client.declare()
    route = ["", "q", b"", False]
    bodies = [b"one", b"two", b"", b"", bytes(255), bytes(256), b"\xc4\x01a", b"last"]
    bodies[5:5] = [b"x" * 70_000] * (step > 100)
    data = b"".join(frame([PUBLISH, 1, [route, body]]) for body in bodies)
    for at in range(0, len(data), step):
        client.server.receive(data[at : at + step])
    got = [client.send_method(1, spec.BasicGet("q", no_ack=True)) for _ in bodies]
    whole = [b"".join(part[2] for part in parts) or first[-1] for first, *parts in got]
    assert whole == bodies


def test_repeated_single_acks_settle_their_own_tags(broker: Broker) -> None:
    client = NativeClient(broker).open(1)
    client.declare()
    for _ in range(5):
        client.publish(1, b"x")
        client.send_method(1, spec.BasicGet("q"))
    high = 1 << 40  # clients encode tags at full width
    acks = [frame([ACK, 1, [high, high]]).replace(high.to_bytes(8, "big"), tag.to_bytes(8, "big"))
            for tag in (1, 2, 4, 5)]  # fmt: skip
    client.server.receive(b"".join(acks))
    assert list(client.server.channels[1].model._unacked) == [3]
    client.server.receive(acks[0])
    [[_, _, close]] = client.read()
    assert close.reply_code == 406


def test_a_directly_read_body_is_blocked_if_flow_control_started_meanwhile(make_broker):
    broker = make_broker(blocked_timeout=0)
    client, size = NativeClient(broker).open(1), 200_000
    client.declare(durable=True)
    client.send([PUBLISH, 1, [["", "q", b"", False], size]])
    head, _ = part_frames(1, bytes(size), size)
    start = b"x" * 20_000
    client.raw(head + start[:2])
    assert client.server.direct_buffer() is None  # two bytes do not justify the whole buffer
    client.raw(start[2:])
    client.server.direct_buffer()[:] = b"y" * (size - len(start))
    with broker._model.lock:
        broker._model.flow_control.block(LOG_BEHIND, str)  # by another thread
        client.server.direct_buffer_updated(size - len(start))
        assert not client.server.reading
        broker._model.flow_control.unblock(LOG_BEHIND)
    assert not client.read()
    got = broker.connect().channel().get("q")
    assert got.entry.message.body == start + b"y" * (size - len(start))
