"""The client's native protocol output: the protocol header, batches, acks and credit."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

import pytest

from minibroker import Broker, Properties
from minibroker.server import ServerSettings
from minibroker.wire.amqp.spec import ConfirmSelect, QueueDeclare
from minibroker.wire.native import ACK, BASIC_ACK, CHANNEL_FLOW_OK, MAGIC, METHOD, PUBLISH, Reader
from minibroker_client.exceptions import FrameInvalid, SyntaxInvalid

from ..pair import Pair


def test_the_magic_bytes_come_first(broker: Broker) -> None:
    assert Pair(broker, "native").take() == MAGIC


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"MiniBrk\x02", "uses version 2 of the native protocol; expected version 1"),
        (b"AMQP\x00\x00\x09\x01", "not the native protocol: it begins with b'AMQP"),
        (b"H", "not the native protocol"),
    ],
)
def test_another_version_or_protocol_is_named(broker: Broker, data: bytes, text: str) -> None:
    pair = Pair(broker, "native")
    pair.client.receive(data)
    with pytest.raises(FrameInvalid, match=text):
        pair.client.opened.result()


def test_credit_is_granted_as_deliveries_are_taken(broker: Broker) -> None:
    pair = Pair(broker, "native", options={"credit": 1000}).open()
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    channel.consume("q", pair.deliveries.append, no_ack=True)
    bodies = [bytes(100)] * 50
    pair.publish(channel, *bodies)
    pair.run_until_idle()
    assert len(pair.client.inbox) <= 11
    assert pair.drain() == bodies


def test_consecutive_publishes_in_confirm_mode_are_one_frame(broker: Broker) -> None:
    pair = Pair(broker, "native").open()
    channel = pair.channel()
    channel.call(ConfirmSelect())
    channel.call(QueueDeclare("q"))
    pair.publish(channel, b"1", b"2", b"3")
    assert Reader(1000).feed(pair.take()) == [
        [PUBLISH, 1, [["", "q", b"", False], b"1", b"2", b"3"]]
    ]


def test_a_small_frame_size_splits_large_bodies(broker: Broker) -> None:
    pair = Pair(broker, "native", ServerSettings(native_frame_max=100_000)).open()
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    body = bytes(range(256)) * 1000
    pair.publish(channel, body, bytes(70_000))
    channel.consume("q", pair.deliveries.append)
    assert pair.drain() == [body, bytes(70_000)]


@pytest.mark.parametrize(
    "payload",
    [
        [99, 0], [0, 0], [6, 1, "t"], [[], 0], [2, 0, {}], [METHOD, 1, BASIC_ACK, -1, True],
        [METHOD, 1, BASIC_ACK, 1, 0], [METHOD, 1, BASIC_ACK, 1], [METHOD, 1, CHANNEL_FLOW_OK, 1],
    ],
)  # fmt: skip
def test_malformed_frames_close_the_connection(broker: Broker, payload: list[Any]) -> None:
    from minibroker.wire.native import frame  # noqa: PLC0415 -- a parameter has this name

    pair = Pair(broker, "native").open()
    pair.channel()
    pair.client.receive(frame(payload))
    assert pair.client.closed
    with pytest.raises((FrameInvalid, SyntaxInvalid)):
        pair.client.ensure_open()


def test_an_error_after_valid_frames_is_raised_after_they_are_handled(broker: Broker) -> None:
    from minibroker.wire.native import HEARTBEAT_FRAME  # noqa: PLC0415 -- as above

    pair = Pair(broker, "native").open()
    pair.client.receive(HEARTBEAT_FRAME + b"\xff\xff\xff\xff")
    with pytest.raises(FrameInvalid, match="exceeds the limit"):
        pair.client.ensure_open()


def payloads(pair: Pair) -> list[list[object]]:
    return Reader(1 << 20).feed(pair.take())


def test_each_ack_is_a_frame_of_its_own(broker: Broker) -> None:
    pair = Pair(broker, "native").open()
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    channel.consume("q", pair.deliveries.append)
    pair.publish(channel, *[b"x"] * 8)
    pair.drain()
    for tag in (1, 2, 4):
        channel.ack(tag)
    assert payloads(pair) == [[ACK, 1, [tag, tag]] for tag in (1, 2, 4)]


def test_acks_and_publishes_keep_their_order(broker: Broker) -> None:
    pair = Pair(broker, "native").open()
    channel, other = pair.channel(), pair.channel()
    channel.call(QueueDeclare("q"))
    channel.consume("q", pair.deliveries.append)
    pair.publish(channel, b"1", b"2")
    pair.drain()
    pair.publish(channel, b"a")
    channel.ack(1)
    pair.publish(other, b"b")
    pair.publish(channel, b"c")
    channel.ack(2)
    kinds = [(each[0], each[1]) for each in payloads(pair)]
    own = [kind for kind, number in kinds if number == 1]
    assert own == [PUBLISH, ACK, PUBLISH, ACK]
    assert (PUBLISH, 2) in kinds


def test_a_concurrent_publish_does_not_change_the_route(broker: Broker) -> None:
    pair = Pair(broker, "native").open()
    channel = pair.channel()
    for name in ("a", "b"):
        channel.call(QueueDeclare(name))

    class Meanwhile(nullcontext):
        def __enter__(self):
            pair.client.guard = nullcontext()
            channel.publish("", "b", b"2", Properties())
            pair.run_until_idle()

    pair.client.guard = Meanwhile()
    channel.publish("", "a", b"1", Properties())
    pair.run_until_idle()
    queues = broker.vhosts["/"].queues
    assert [len(queues[name].ready) for name in ("a", "b")] == [1, 1]


def test_a_batch_is_limited_in_size(broker: Broker) -> None:
    pair = Pair(broker, "native").open()
    channel = pair.channel()
    pair.publish(channel, *[bytes(1000)] * 200)
    frames = payloads(pair)
    assert len(frames) > 2
    assert all(each[0] == PUBLISH for each in frames)
