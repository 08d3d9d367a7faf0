"""Connection errors, channel errors, limits and flow control in the native protocol."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker.errors import ConnectionForced
from minibroker.model.flow_control import DISK
from minibroker.server import ServerSettings
from minibroker.server.protocol import CLOSED, CLOSING, MAX_REPLY_BACKLOG
from minibroker.wire.amqp import spec
from minibroker.wire.native import (
    ACK,
    CREDIT,
    HEARTBEAT,
    HEARTBEAT_FRAME,
    METHOD,
    PART,
    PUBLISH,
    frame,
)

from .native_pair import NativeClient

if TYPE_CHECKING:
    from minibroker import Broker, ManualClock


@pytest.mark.parametrize(
    ("payload", "code", "text"),
    [
        ([99, 0], 503, "frame of unknown kind 99"),
        (["x", 0], 503, "frame of unknown kind 'x'"),
        ([[], 0], 503, "frame of unknown kind []"),
        ([True, 0], 503, "unknown kind True"),
        ([PUBLISH, "1"], 502, "'1' is not a valid channel number"),
        ([PUBLISH, -1, []], 502, "-1 is not a valid channel number"),
        ([PUBLISH, 70_000, []], 502, "70000 is not a valid channel number"),
        ([PUBLISH, 9, []], 504, "expected 'channel.open'"),
        ([ACK, 9, []], 504, "expected 'channel.open'"),
        ([PART, 9, b""], 504, "expected 'channel.open'"),
        ([PART, 1, b""], 505, "without an announced body"),
        ([HEARTBEAT, 1], 505, "HEARTBEAT must be"),
        ([HEARTBEAT, 0, 1], 505, "HEARTBEAT must be"),
        ([CREDIT, 0, -1], 502, "CREDIT must contain a number of bytes"),
        ([CREDIT, 0], 502, "CREDIT must contain a number of bytes"),
        ([METHOD, 1], 502, "METHOD frame has no method number"),
        ([METHOD, 1, "x"], 502, "not a valid method number"),
        ([METHOD, 1, 1 << 40], 502, "not a valid method number"),
        ([METHOD, 1, -1], 502, "not a valid method number"),
        ([METHOD, 1, 99 << 16 | 1], 503, "unknown method 99.1"),
        ([METHOD, 1, 60 << 16 | 40, "", "q", False, False], 503, "unimplemented method"),
        ([METHOD, 0, 10 << 16 | 40, "/"], 503, "unimplemented method"),
        ([PUBLISH, 1, 5], 502, "PUBLISH must contain exactly one array"),
        ([PUBLISH, 1], 502, "PUBLISH must contain exactly one array"),
        ([PUBLISH, 1, [b"x"]], 502, "item 0 of PUBLISH is out of place"),
        ([PUBLISH, 1, [["", "q", b""], b"x"]], 502, "a route must have 4 fields, not 3"),
        ([PUBLISH, 1, [["", "q", "", False], b"x"]], 502, "must be [exchange, routing key"),
        ([PUBLISH, 1, [["", "q" * 256, b"", False]]], 502, "longer than 255 bytes"),
        ([PUBLISH, 1, [["", "q", b"\xc1", False]]], 502, "not msgpack"),
        ([PUBLISH, 1, [["", "q", b"", False], 5, b"x"]], 502, "out of place"),
        ([PUBLISH, 1, [["", "q", b"", False], True]], 502, "out of place"),
        ([PUBLISH, 1, [["", "q", b"", False], 1 << 40]], 501, "exceeds the maximum"),
        ([ACK, 1, 5], 502, "ACK must contain exactly one array"),
        ([ACK, 1, [1]], 502, "ACK must contain exactly one array"),
        ([ACK, 1, [0, 1]], 502, "not a valid range of delivery tags"),
        ([ACK, 1, [2, 1]], 502, "not a valid range of delivery tags"),
        ([ACK, 1, [1, "x"]], 502, "not a valid range of delivery tags"),
    ],
)
def test_an_invalid_frame_closes_the_connection_with_a_reason(
    native: NativeClient, payload: list[Any], code: int, text: str
) -> None:
    received = native.send(payload)
    [[_, number, close]] = received
    assert (number, type(close)) == (0, spec.ConnectionClose)
    assert close.reply_code == code
    assert text in close.reply_text
    assert native.server.state is CLOSING
    assert native.send([PUBLISH, 1, [["", "q", b"", False], b"ignored"]]) == []
    native.send_method(0, spec.ConnectionCloseOk())
    assert native.server.state is CLOSED
    assert native.server.ending


def test_an_oversized_frame_is_rejected_by_its_size(native: NativeClient) -> None:
    [[_, _, close]] = native.raw(b"\x7f\xff\xff\xff")
    assert close.reply_code == 501


def test_invalid_msgpack_is_rejected(native: NativeClient) -> None:
    [[_, _, close]] = native.raw(b"\x00\x00\x00\x01\xc1")
    assert (close.reply_code, "not msgpack" in close.reply_text) == (502, True)


def test_input_after_the_clients_close_is_ignored(native: NativeClient) -> None:
    close = frame([METHOD, 0, 10 << 16 | 50, 200, "", 0, 0])
    received = native.raw(close + b"\xff" * 100)
    assert received == [[METHOD, 0, spec.ConnectionCloseOk()]]
    assert native.server.discarding


def test_a_channel_error_closes_the_channel_and_leaves_the_connection(native: NativeClient) -> None:
    [[_, number, close]] = native.publish(1, b"x", exchange="nowhere")
    assert (number, type(close), close.reply_code) == (1, spec.ChannelClose, 404)
    assert (close.class_id, close.method_id) == (60, 40)
    assert native.publish(1, b"ignored") == []
    assert native.send([ACK, 1, [1, 1]], [PART, 1, b"x"]) == []
    assert native.send_method(1, spec.ChannelCloseOk()) == []
    assert native.ask(1, spec.ChannelOpen()) == spec.ChannelOpenOk()
    assert native.ready() == 0


def test_methods_have_the_same_replies_and_errors_as_in_amqp(native: NativeClient) -> None:
    assert native.ask(1, spec.ExchangeDeclare("e", "topic")) == spec.ExchangeDeclareOk()
    assert native.ask(1, spec.QueueBind("q", "e", "a.#")) == spec.QueueBindOk()
    native.publish(1, b"1", b"2", exchange="e", key="a.b")
    assert native.ask(1, spec.QueuePurge("q")) == spec.QueuePurgeOk(2)
    close = native.ask(1, spec.QueueDeclare("q", durable=True))
    assert (close.reply_code, close.class_id, close.method_id) == (406, 50, 10)


def test_transactions_publish_and_settle_at_their_commit(native: NativeClient) -> None:
    native.ask(1, spec.TxSelect())
    native.publish(1, b"1")
    assert native.ready() == 0
    native.ask(1, spec.TxCommit())
    assert native.ready() == 1
    got = native.send_method(1, spec.BasicGet("q"))[0]
    native.send([ACK, 1, [got[2], got[2]]])
    native.ask(1, spec.TxRollback())
    native.send_method(1, spec.BasicReject(got[2], requeue=True))
    native.ask(1, spec.TxCommit())
    assert native.ready() == 1


def test_heartbeats_go_both_ways(broker: Broker, clock: ManualClock) -> None:
    client = NativeClient(broker).open(1, heartbeat=10)
    client.read()
    clock.advance(10.1)
    assert client.read() == [[HEARTBEAT, 0]]
    client.raw(HEARTBEAT_FRAME)
    clock.advance(10)
    assert not client.server.aborted
    clock.advance(25)
    assert client.server.aborted


def test_a_publisher_over_the_limit_is_notified_blocked_and_later_resumed(
    native: NativeClient, broker: Broker
) -> None:
    gate, guard = broker._model.flow_control, broker._model.lock
    with guard:
        gate.block(DISK, lambda: "")
    assert native.publish(1, b"1", b"2") == [[METHOD, 0, spec.ConnectionBlocked("low on disk")]]
    assert not native.server.reading
    assert native.publish(1, b"3") == []
    with guard:
        gate.unblock(DISK)
    assert native.read() == [[METHOD, 0, spec.ConnectionUnblocked()]]
    assert native.ready() == 3


def test_if_waiting_cannot_help_a_publish_closes_its_channel(
    native: NativeClient, broker: Broker
) -> None:
    gate, guard = broker._model.flow_control, broker._model.lock
    with guard:
        gate.block(DISK, lambda: "")
    assert native.publish(1, b"1") == [[METHOD, 0, spec.ConnectionBlocked("low on disk")]]
    with guard:
        gate.block(DISK, lambda: "the log has ended", permanent=True)
    unblocked, [_, channel, closed] = native.read()
    assert unblocked == [METHOD, 0, spec.ConnectionUnblocked()]
    assert (channel, closed.reply_code) == (1, 406)
    assert "the log has ended" in closed.reply_text


def test_a_batch_stops_at_the_limit_and_resumes_later(
    make_broker: Any, native: NativeClient
) -> None:
    broker = make_broker(memory_limit=10_000)
    client = NativeClient(broker).open(1)
    client.declare()
    bodies = [bytes(4000)] * 8
    client.publish(1, *bodies)
    queue = broker.vhosts["/"].queues["q"]
    assert 2 <= queue.message_count < 8
    for _ in range(8):
        broker.connect().channel().purge_queue("q")
        client.read()
    client.publish(1, b"end")
    assert client.ready() <= 2
    assert client.server.reading


def test_a_reply_backlog_postpones_further_requests(native: NativeClient) -> None:
    native.publish(1, bytes(MAX_REPLY_BACKLOG // 2))
    get = frame([METHOD, 1, 60 << 16 | 70, "q", False])
    reject = frame([METHOD, 1, 60 << 16 | 90, 1, True])
    native.server.receive((get + reject) * 1)
    native.server.receive(get * 6)
    native.server.receive(b"")
    assert native.server.reply_bytes < 2 * MAX_REPLY_BACKLOG + 1000
    while not native.server.reading:
        native.read()


def test_the_broker_may_end_the_connection(native: NativeClient) -> None:
    native.server.fail(ConnectionForced("shutdown"))
    [[_, _, close]] = native.read()
    assert close.reply_code == 320


def test_channel_max_is_enforced(broker: Broker) -> None:
    client = NativeClient(broker, ServerSettings(channel_max=2)).open(1, 2)
    assert client.hello["channel_max"] == 2
    [[_, _, close]] = client.send_method(3, spec.ChannelOpen())
    assert close.reply_code == 530


def test_a_disconnected_clients_messages_are_requeued(native: NativeClient, broker: Broker) -> None:
    native.publish(1, b"1")
    native.send_method(1, spec.BasicGet("q"))
    native.server.lost()
    assert broker.vhosts["/"].queues["q"].message_count == 1
