"""Publishes, confirms and returns."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from minibroker import Broker, Properties
from minibroker.model.flow_control import MEMORY
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.amqp.spec import (
    ChannelCloseOk,
    ConfirmSelect,
    ExchangeDeclare,
    QueueBind,
    QueueDeclare,
    TxCommit,
    TxRollback,
    TxSelect,
)
from minibroker_client.exceptions import (
    NotFound,
    PublisherBlocked,
    RecoverableConnectionError,
)
from minibroker_client.transport.base import Listener, Returned

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.network.protocol.channel import ProtocolChannel

    from .pair import Pair


@pytest.mark.parametrize("size", [0, 1, 100, 70_000, 131_064, 131_065, 400_000, 1_100_000])
@pytest.mark.parametrize("chunk", [1 << 30, 10_000])
def test_a_body_of_any_size_arrives(connect: Callable[..., Pair], size: int, chunk: int) -> None:
    pair = connect(chunk=chunk).open()
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    body = (bytes(range(256)) * (size // 256 + 1))[:size]
    pair.publish(channel, b"before", body, b"after")
    channel.consume("q", pair.deliveries.append)
    assert pair.drain() == [b"before", body, b"after"]


def test_publishes_with_other_routes_properties_and_channels_keep_their_order(
    pair: Pair, channel: ProtocolChannel
) -> None:
    other = pair.channel()
    channel.call(ExchangeDeclare("e", "fanout"))
    channel.call(QueueBind("q", "e"))
    pair.publish(channel, b"1")
    pair.publish(channel, b"2", exchange="e", routing_key="x")
    pair.publish(channel, b"3", properties={"priority": 1})
    pair.publish(other, b"4")
    pair.publish(channel, b"5", mandatory=True)
    channel.consume("q", pair.deliveries.append)
    assert pair.drain() == [b"1", b"2", b"3", b"4", b"5"]
    routes = [(each.exchange, each.routing_key) for each in pair.deliveries]
    assert routes == [("", "q"), ("e", "x"), ("", "q"), ("", "q"), ("", "q")]
    assert pair.deliveries[2].properties.priority == 1


def test_more_bytes_than_one_batch_arrive_in_order(pair: Pair, channel: ProtocolChannel) -> None:
    bodies = [bytes([number]) * 9000 for number in range(40)]
    pair.publish(channel, *bodies)
    channel.consume("q", pair.deliveries.append)
    assert pair.drain() == bodies


def test_confirms_are_waited_for_one_by_one_or_together(
    pair: Pair, channel: ProtocolChannel
) -> None:
    channel.call(ConfirmSelect())
    channel.call(ConfirmSelect())
    record = channel.properties({})
    numbers = [channel.publish("", "q", b"x", record) for _ in range(5)]
    assert numbers == [1, 2, 3, 4, 5]
    assert channel.unconfirmed == 5
    assert channel.answer(1) is None
    assert channel.confirmed(3)
    assert channel.answer(1) is True
    channel.wait_for_answers(0)
    assert channel.wait_for_confirms(0) == []
    assert channel.unconfirmed == 0


def test_nacked_publishes_are_reported_once(pair: Pair, channel: ProtocolChannel) -> None:
    channel.call(
        QueueDeclare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    )
    channel.call(ConfirmSelect())
    pair.publish(channel, b"1", b"2", b"3", routing_key="full")
    assert channel.wait_for_confirms() == [2, 3]
    assert channel.wait_for_confirms() == []


def time_out(pair: Pair, wait: Callable[[], object]) -> None:
    """Make `wait` time out, then deliver the broker's reply."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pair, "transfer", lambda: False)
        with pytest.raises(TimeoutError):
            wait()
    pair.run_until_idle()


WAITS: dict[str, Callable[[ProtocolChannel], object]] = {
    "one": lambda channel: channel.confirmed(1),
    "all": lambda channel: channel.wait_for_confirms(),
}


@pytest.mark.parametrize("wait", WAITS)
def test_a_nack_after_a_timeout_is_reported_to_the_next_wait(
    pair: Pair, channel: ProtocolChannel, wait: str
) -> None:
    arguments = {"x-max-length": 0, "x-overflow": "reject-publish"}
    channel.call(QueueDeclare("full", arguments=arguments))
    channel.call(ConfirmSelect())
    pair.publish(channel, b"1", routing_key="full")
    time_out(pair, lambda: WAITS[wait](channel))
    assert channel.wait_for_confirms() == [1]


@pytest.mark.parametrize("wait", WAITS)
def test_an_error_that_comes_after_a_timeout_is_raised_by_the_next_call(
    pair: Pair, channel: ProtocolChannel, wait: str
) -> None:
    channel.call(ConfirmSelect())
    pair.publish(channel, b"1", exchange="nowhere")
    time_out(pair, lambda: WAITS[wait](channel))
    with pytest.raises(NotFound):
        channel.wait_for_confirms()


def test_waiting_for_a_confirm_ends_with_the_channel(pair: Pair, channel: ProtocolChannel) -> None:
    channel.call(ConfirmSelect())
    number = channel.publish("nowhere", "q", b"x", channel.properties({}))
    with pytest.raises(NotFound):
        channel.confirmed(number)
    with pytest.raises(RecoverableConnectionError, match="channel is closed"):
        channel.confirmed(number)
    with pytest.raises(RecoverableConnectionError, match="channel is closed"):
        channel.wait_for_confirms()
    with pytest.raises(RecoverableConnectionError, match="channel is closed"):
        channel.publish("", "q", b"x", channel.properties({}))


def test_a_confirm_wait_fails_if_another_caller_closes_the_channel(
    pair: Pair, channel: ProtocolChannel, monkeypatch: pytest.MonkeyPatch
) -> None:
    channel.call(ConfirmSelect())
    pair.publish(channel, b"1")
    monkeypatch.setattr(pair, "perform", lambda pending, *_: pending)
    waiting = channel.confirmed(1)
    channel.close()
    pair.client.receive(method_frame(channel.number, ChannelCloseOk()))
    with pytest.raises(RecoverableConnectionError, match="channel is closed"):
        waiting.result()


def test_wait_for_answers_raises_the_channel_error(pair: Pair, channel: ProtocolChannel) -> None:
    channel.call(ConfirmSelect())
    channel.publish("nowhere", "q", b"x", channel.properties({}))
    with pytest.raises(NotFound):
        channel.wait_for_answers(0)


@pytest.mark.parametrize("sends", ["publish", "ack", "reject", "get", "requeue_unseen"])
@pytest.mark.parametrize("confirming", [False, True])
def test_nothing_is_sent_after_another_thread_has_answered_a_close(
    pair: Pair, channel: ProtocolChannel, sends: str, confirming: bool
) -> None:
    class Contended:
        """A fake lock that simulates the reader thread acquiring it first."""

        def __enter__(self) -> None:
            pair.client.guard = pair.guard
            pair.run_until_idle()

        def __exit__(self, *_: object) -> None:
            pass

    if confirming:
        channel.call(ConfirmSelect())
    pair.publish(channel, b"", exchange="gone")
    arguments = {
        "publish": ("", "q", b"", channel.properties({})),
        "get": ("q",),
        "requeue_unseen": ([1],),
    }
    pair.client.guard = Contended()
    with pytest.raises(NotFound):
        getattr(channel, sends)(*arguments.get(sends, (1,)))
    pair.run_until_idle()
    assert not pair.client.closed


def test_a_mandatory_message_is_returned(pair: Pair, channel: ProtocolChannel) -> None:
    record = channel.properties({"message_id": "1"})
    channel.publish("", "nowhere", bytes(200_000), record, mandatory=True)
    channel.publish("", "nowhere", b"small", record, mandatory=True)
    pair.drain()
    first, second = pair.returned
    assert (len(first.message.body), first.reply_code) == (200_000, 312)
    assert (second.message.body, second.message.routing_key) == (b"small", "nowhere")
    assert second.message.properties.message_id == "1"


def test_a_synchronous_listener_gets_a_return_before_its_confirm(pair: Pair) -> None:
    back: list[Returned] = []
    channel = pair.client.channel(Listener(back.append, pair.cancelled.append, at_once=True))
    channel.call(ConfirmSelect())
    number = channel.publish("", "nowhere", b"x", channel.properties({}), mandatory=True)
    while channel.answer(number) is None:
        assert pair.transfer()  # transfers data without dispatching queued events
    assert [each.message.body for each in back] == [b"x"]


def test_long_names_and_unencodable_values_are_rejected_by_the_client(
    pair: Pair, channel: ProtocolChannel
) -> None:
    record = channel.properties({})
    with pytest.raises(ValueError, match="255"):
        channel.publish("", "q" * 256, b"x", record)
    with pytest.raises(TypeError, match="colour"):
        channel.properties({"colour": 1})
    with pytest.raises(ValueError, match="priority"):
        channel.properties({"priority": 256})
    assert channel.call(QueueDeclare("q", passive=True)) == ("q", 0, 0)


def test_oversized_headers_are_rejected_by_the_client(pair: Pair, channel: ProtocolChannel) -> None:
    record = Properties(headers={"context": "x" * 1_000_000})
    for _ in range(2):  # the second publish finds the cached encoding
        with pytest.raises(ValueError, match="fit in a frame"):
            channel.publish("", "q", bytes(60_000), record)
    channel.publish("", "q", bytes(60_000), channel.properties({"headers": {"a": "x" * 100_000}}))
    assert channel.call(QueueDeclare("q", passive=True)) == ("q", 1, 0)


def test_publish_waits_while_the_broker_is_blocking(
    pair: Pair, channel: ProtocolChannel, broker: Broker
) -> None:
    gate, guard = broker._model.flow_control, broker._model.lock
    with guard:
        gate.block(MEMORY, lambda: "")
    pair.publish(channel, b"1")
    pair.run_until_idle()
    assert pair.client.blocked == "low on memory"
    with pytest.raises(PublisherBlocked, match="low on memory"):
        channel.publish("", "q", b"2", channel.properties({}), timeout=0.1)
    with guard:
        gate.unblock(MEMORY)
    pair.publish(channel, b"3")
    assert pair.client.blocked is None
    assert channel.call(QueueDeclare("q", passive=True)).message_count == 2


def test_publishers_that_time_out_while_blocked_are_not_retained(
    pair: Pair, channel: ProtocolChannel, broker: Broker
) -> None:
    with broker._model.lock:
        broker._model.flow_control.block(MEMORY, lambda: "")
    pair.publish(channel, b"1")
    pair.run_until_idle()
    sizes = []
    for _ in range(3):
        with pytest.raises(PublisherBlocked):
            pair.publish(channel, b"2", timeout=0)
        sizes.append(len(pair.client._unblocking))
    assert sizes == [0, 0, 0]


def test_blocked_and_unblocked_callbacks_are_called(
    connect: Callable[..., Pair], broker: Broker
) -> None:
    notified: list[Any] = []
    options = {"on_blocked": notified.append, "on_unblocked": lambda: notified.append("on")}
    pair = connect(options=options).open()
    channel = pair.channel()
    channel.call(QueueDeclare("q"))
    gate, guard = broker._model.flow_control, broker._model.lock
    with guard:
        gate.block(MEMORY, lambda: "")
    pair.publish(channel, b"1")
    pair.drain()
    with guard:
        gate.unblock(MEMORY)
    pair.drain()
    assert notified == ["low on memory", "on"]


def test_transactions_publish_at_their_commit(pair: Pair, channel: ProtocolChannel) -> None:
    channel.call(TxSelect())
    pair.publish(channel, b"1")
    channel.call(TxRollback())
    pair.publish(channel, b"2")
    channel.call(TxCommit())
    assert channel.get("q").delivery.body == b"2"
