"""An error closes its channel and no other. The next call reopens the channel."""

from __future__ import annotations

import gc
from functools import partial

import pytest

from minibroker_client.exceptions import (
    LeaseLost,
    MessageNacked,
    NotFound,
    PreconditionFailed,
    RecoverableConnectionError,
)
from minibroker_client.lifecycle.channel import ChannelState

from .clients import BlockingChannel, acking


@pytest.fixture
def channel(reopening):
    channel = reopening.channel()
    channel.declare_queue("q", durable=True)
    return channel


def cause_error(channel):
    with pytest.raises(NotFound, match="nowhere"):
        channel.declare_queue("nowhere", passive=True)


@pytest.mark.sample(2)
@pytest.mark.core
def test_an_error_closes_only_its_channel_until_the_next_call(reopening, channel):
    other = reopening.channel()
    for _ in range(3):
        cause_error(channel)
        assert channel.closed
        assert channel.lifecycle.state is ChannelState.FAILED
        assert reopening.connected
        assert not other.closed
        assert channel.declare_queue("q", passive=True).queue == "q"
        assert channel.lifecycle.state is ChannelState.OPEN


def test_a_producer_publishes_after_an_error(channel):
    publish = channel.producer(routing_key="q")
    publish(1)
    cause_error(channel)
    publish(2)
    assert [channel.get("q", no_ack=True).payload for _ in range(2)] == [1, 2]


def test_a_publish_error_is_reported_once_and_later_messages_arrive(client, channel):
    raised = client.loop_errors  # the event loop receives an error that arrives between two calls
    for exchange in ("nowhere", "", ""):
        try:
            channel.publish(exchange, "q", b"1")
            channel.declare_queue("q", passive=True)
        except NotFound as error:
            raised.append(error)
            if isinstance(channel, BlockingChannel) and not error.failed_messages:
                with pytest.raises(NotFound, match="1 to exchange 'nowhere'"):
                    channel.wait_for_confirms()  # the declaration's error did not name the message
    assert raised.pop().method == "basic.publish"
    assert not raised
    assert channel.declare_queue("q", passive=True).message_count == 2


def test_an_unknown_delivery_tag_is_reported_once(client, reopening, channel):
    raised = client.loop_errors  # the event loop receives an error that arrives between two calls
    ack = partial(reopening.settle, channel.real.ack, 99)
    for call in (ack, partial(channel.declare_queue, "q", passive=True)):
        try:
            call()
        except PreconditionFailed as error:
            raised.append(error)
    assert isinstance(raised.pop(), PreconditionFailed)
    assert not raised
    assert channel.declare_queue("q", passive=True).queue == "q"


def test_consumers_restart_without_any_call(endpoint, reopening, channel):
    got, cancelled = [], []
    channel.consume("q", acking(got), on_cancel=cancelled.append)
    cause_error(channel)
    endpoint.fill("q", [b"1"])
    reopening.run_until(lambda: got)
    assert (got, cancelled) == ([b"1"], [])


def test_unacked_messages_are_redelivered_and_a_late_ack_fails(
    client, endpoint, reopening, channel
):
    got = []
    endpoint.fill("q", [b"1"])
    channel.consume("q", got.append)
    reopening.run_until(lambda: got)
    cause_error(channel)
    if not client.reopens_channels:
        channel.declare_queue("q", passive=True)
    with pytest.raises(LeaseLost):
        reopening.settle(got[0].ack)
    reopening.run_until(lambda: len(got) == 2)
    assert (got[1].body, got[1].delivery_info["redelivered"]) == (b"1", True)
    client.call(got[1].ack)
    channel.close()
    assert endpoint.take_all("q") == []


def test_a_consumer_can_be_cancelled_after_an_error(channel):
    tag = channel.consume("q", print)
    cause_error(channel)
    channel.cancel(tag)
    assert channel.declare_queue("q", passive=True).consumer_count == 0


@pytest.mark.needs("length_limit")
def test_confirm_mode_is_restored_after_an_error(reopening):
    channel = reopening.channel(confirm=True)
    with pytest.raises(NotFound):
        channel.publish("nowhere", "", b"1")
    channel.declare_queue("q", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    with pytest.raises(MessageNacked):
        channel.publish("", "q", b"1")


def test_a_failed_channel_that_the_application_closes_stays_closed(reopening, channel):
    cause_error(channel)
    channel.close()
    channel.close()
    assert channel.closed
    with pytest.raises(RecoverableConnectionError, match="closed"):
        channel.declare_queue("q")
    with pytest.raises(RecoverableConnectionError, match="closed"):
        channel.publish("", "q", b"x")
    with pytest.raises(RecoverableConnectionError, match="closed"):
        reopening.settle(channel.real.ack, 1)


@pytest.mark.integration
def test_abandoned_channels_that_failed_do_not_accumulate(connection):
    for _ in range(3):
        cause_error(connection.channel())
    gc.collect()
    assert not connection.lifecycle.channels()


@pytest.mark.integration
def test_an_abandoned_channel_is_restored_according_to_the_policy(
    client, endpoint, recovering, caplog
):
    caplog.set_level("ERROR")  # a captured warning would keep the lost transport alive
    recovering.channel()
    with recovering.outage():
        recovering.run_until(lambda: endpoint.attempts > 1)  # the lost transport is dropped
        gc.collect()
    restored = [each.state for each in recovering.lifecycle.channels()]
    assert restored == ([ChannelState.OPEN] if client.policy.owns_channels else [])
