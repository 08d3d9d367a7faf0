"""Opening and closing connections and channels, and how errors are reported."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import ConnectionForced as Forced
from minibroker.server import ServerSettings
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import HEARTBEAT_FRAME
from minibroker.wire.amqp.spec import QueueDeclare, QueueDeclareOk
from minibroker_client.exceptions import (
    AccessRefused,
    ChannelLimitExceeded,
    CommandInvalid,
    ConnectionForced,
    ConnectionLost,
    NotAllowed,
    NotFound,
    RecoverableConnectionError,
    UnexpectedFrame,
)
from minibroker_client.transport.base import name_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker_client.network.protocol.channel import ProtocolChannel

    from .pair import Pair


def test_the_handshake_agrees_on_limits(connect: Callable[..., Pair]) -> None:
    pair = connect(settings=ServerSettings(heartbeat=17, channel_max=5)).open()
    assert pair.client.heartbeat == 17
    assert pair.client.channel_max == 5
    assert pair.client.server_properties["product"]


@pytest.mark.parametrize(("requested", "agreed"), [(0, 0), (5, 5), (2.5, 3), (0.5, 1)])
def test_the_client_chooses_the_heartbeat(
    connect: Callable[..., Pair], requested: float, agreed: int
) -> None:
    pair = connect(heartbeat=requested).open()
    assert pair.client.heartbeat == agreed


@pytest.mark.parametrize("chunk", [1, 7])
def test_the_handshake_may_come_in_small_pieces(connect: Callable[..., Pair], chunk: int) -> None:
    pair = connect(chunk=chunk).open()
    assert pair.channel().call(QueueDeclare("q")).queue == "q"


def test_a_failed_login_is_raised(connect: Callable[..., Pair]) -> None:
    with pytest.raises(AccessRefused, match="Login was refused"):
        connect(userid="guest", password="wrong").open()


def test_an_unknown_virtual_host_is_raised(connect: Callable[..., Pair]) -> None:
    with pytest.raises(NotAllowed, match="vhost x not found"):
        connect(virtual_host="x").open()


@pytest.mark.parametrize("method", ["AMQPLAIN", "PLAIN"])
def test_both_mechanisms_log_in(connect: Callable[..., Pair], method: str) -> None:
    pair = connect(options={"login_method": method}, userid="guest", password="guest").open()
    assert not pair.client.closed


def test_a_mechanism_that_is_not_offered_is_rejected_by_the_client(
    connect: Callable[..., Pair],
) -> None:
    with pytest.raises(
        AccessRefused, match="does not support login method EXTERNAL; it offers PLAIN"
    ):
        connect(options={"login_method": "EXTERNAL"}).open()
    with pytest.raises(ValueError, match="login_method 'MAGIC'"):
        connect(options={"login_method": "MAGIC"})


def test_the_client_sends_its_properties(connect: Callable[..., Pair]) -> None:
    options = {"connection_name": "me", "client_properties": {"team": "blue"}}
    pair = connect(options=options).open()
    properties = pair.server.client_properties
    assert properties["connection_name"] == "me"
    assert properties["team"] == "blue"
    assert properties["product"] == "MiniBroker client"


def test_channel_numbers_are_reused(connect: Callable[..., Pair]) -> None:
    pair = connect(settings=ServerSettings(channel_max=2)).open()
    first, second = pair.channel(), pair.channel()
    assert (first.channel_id, second.channel_id) == (1, 2)
    with pytest.raises(ChannelLimitExceeded, match="all 2 channels"):
        pair.channel()
    first.close()
    assert pair.channel().channel_id == 1


def test_closing_is_answered_and_ends_everything(pair: Pair, channel: ProtocolChannel) -> None:
    pair.perform(pair.client.close())
    assert pair.client.closed
    assert channel.closed
    assert channel.lost
    with pytest.raises(RecoverableConnectionError, match="connection is closed"):
        channel.call(QueueDeclare("q"))
    with pytest.raises(RecoverableConnectionError, match="connection is closed"):
        pair.channel()


def test_the_broker_may_close_the_connection(pair: Pair, channel: ProtocolChannel) -> None:
    pair.server.fail(Forced("shutdown"))
    pair.run_until_idle()
    with pytest.raises(ConnectionForced, match="shutdown"):
        channel.get("q")
    with pytest.raises(RecoverableConnectionError, match="connection is closed"):
        channel.get("q")


def test_a_waiting_call_gets_the_error_when_the_connection_is_lost(
    pair: Pair, channel: ProtocolChannel
) -> None:
    waiting = channel.request(spec.QueueDeclare("x"))
    pair.client.end(ConnectionLost("the cable"))
    pair.client.end(ConnectionLost("again"))
    with pytest.raises(ConnectionLost, match="cable"):
        waiting.result()
    with pytest.raises(RecoverableConnectionError, match="connection is closed"):
        pair.client.ensure_open()


def test_without_a_waiting_call_the_error_is_raised_once(
    pair: Pair, channel: ProtocolChannel
) -> None:
    pair.client.end(ConnectionLost("the cable"))
    with pytest.raises(ConnectionLost, match="cable"):
        pair.client.ensure_open()
    with pytest.raises(RecoverableConnectionError, match="connection is closed"):
        pair.client.ensure_open()
    pair.client.receive(b"anything")


def test_frames_for_a_closed_channel_are_ignored(pair: Pair) -> None:
    pair.client.method(9, spec.BasicAck(1))
    assert not pair.client.closed


@pytest.mark.parametrize("number", [0, 1])
def test_an_unrequested_reply_closes_the_connection(
    pair: Pair, channel: ProtocolChannel, number: int
) -> None:
    with pytest.raises(UnexpectedFrame, match="received queue.purge-ok without a matching request"):
        pair.client.method(number, spec.QueuePurgeOk())


def test_channel_flow_is_answered(pair: Pair, channel: ProtocolChannel) -> None:
    pair.client.method(1, spec.ChannelFlow(active=True))
    assert pair.client.size


def test_a_cancel_without_nowait_gets_cancel_ok(pair: Pair, channel: ProtocolChannel) -> None:
    pair.take()
    pair.client.method(1, spec.BasicCancel("t", nowait=False))
    assert b"t" in pair.take()


def test_a_hard_error_names_the_method(pair: Pair, channel: ProtocolChannel) -> None:
    channel.consume("q", print, tag="t")
    with pytest.raises(NotAllowed) as caught:
        channel.consume("q", print, tag="t")
    assert caught.value.method == "basic.consume"
    assert pair.client.closed


def test_a_heartbeat_is_added_to_the_output(pair: Pair) -> None:
    assert not pair.client.size
    pair.client.send_heartbeat()
    assert pair.client.size
    assert pair.take() == HEARTBEAT_FRAME


def test_when_unblocked_is_already_done_if_not_blocked(pair: Pair) -> None:
    assert pair.client.when_unblocked().done


def test_a_broken_frame_ends_the_connection(pair: Pair, channel: ProtocolChannel) -> None:
    waiting = channel.request(spec.QueueDeclare("x"))
    pair.client.receive(b"\x00\x00\x00\x02\x92\x63\x00\xff\xff\xff\xff")
    pair.client.receive(b"\xff" * 20)
    assert pair.client.closed
    assert isinstance(waiting.error, Exception)
    assert not isinstance(waiting.error, CommandInvalid) or waiting.error.reply_code == 503


def test_a_method_has_its_name_in_amqp() -> None:
    assert name_of(QueueDeclareOk()) == "queue.declare-ok"


def test_closing_twice_does_nothing(pair: Pair, channel: ProtocolChannel) -> None:
    channel.close()
    channel.close()
    assert channel.closed
    assert pair.client.channels == {}
    with pytest.raises(RecoverableConnectionError, match="the channel is closed"):
        channel.call(QueueDeclare("q"))


def test_an_error_without_a_waiting_call_is_raised_by_drain(
    pair: Pair, channel: ProtocolChannel
) -> None:
    pair.publish(channel, b"x", exchange="nowhere")
    with pytest.raises(NotFound):
        pair.drain()
    assert channel.closed
    with pytest.raises(RecoverableConnectionError):
        channel.get("q")
    assert pair.drain() == []


def test_an_error_that_was_raised_by_a_call_is_not_raised_again(
    pair: Pair, channel: ProtocolChannel
) -> None:
    pair.publish(channel, b"x", exchange="nowhere")
    pair.run_until_idle()
    with pytest.raises(NotFound):
        channel.get("q")
    assert pair.drain() == []


def test_closing_a_channel_that_the_broker_closed_forgets_its_error(
    pair: Pair, channel: ProtocolChannel
) -> None:
    pair.publish(channel, b"x", exchange="nowhere")
    pair.run_until_idle()
    channel.close()
    assert pair.drain() == []


def test_both_sides_may_close_at_the_same_time(pair: Pair, channel: ProtocolChannel) -> None:
    pair.publish(channel, b"x", exchange="nowhere")
    channel.close()
    assert channel.closed
    assert pair.channel().call(QueueDeclare("q")).queue == "q"


def test_the_failed_request_gets_the_error_and_later_ones_get_channel_closed(
    pair: Pair, channel: ProtocolChannel
) -> None:
    first = channel.request(_declare("nowhere"))
    second = channel.request(_declare("q"))
    pair.run_until_idle()
    with pytest.raises(NotFound):
        first.result()
    with pytest.raises(RecoverableConnectionError, match="queue.declare"):
        second.result()


def _declare(name: str) -> QueueDeclare:
    return QueueDeclare(name, passive=True)


def test_a_channel_closes_while_the_broker_rejects_an_earlier_request(
    channel: ProtocolChannel,
) -> None:
    pending_reply = channel.request(QueueDeclare("missing", passive=True))
    channel.close()
    with pytest.raises(NotFound):
        pending_reply.result()
