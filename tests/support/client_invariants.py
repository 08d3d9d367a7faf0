"""Adds the client's classes to `check_invariants`.

They have a module of their own, so that the broker's tests do not import the client.
"""

from __future__ import annotations

from minibroker_client.bridge.unsettled import UnsettledMessages
from minibroker_client.lifecycle.channel import ChannelLifecycle
from minibroker_client.lifecycle.channel import _State as ChannelState
from minibroker_client.lifecycle.connection import ConnectionLifecycle
from minibroker_client.lifecycle.connection import _State as ConnectionState
from minibroker_client.lifecycle.consumers import Consumers
from minibroker_client.lifecycle.deliveries import DeliveryBuffer
from minibroker_client.transport.publishes import PublishTracker

from .invariants import check_invariants

__all__ = ["check_invariants"]


@check_invariants.register
def _check_unsettled_messages(unsettled: UnsettledMessages) -> None:
    aside = [each for group in unsettled._retry_groups.values() for each in group.messages]
    held = [*unsettled.sent, *unsettled.nacked, *unsettled.unsent, *aside]
    assert len({each.tag for each in held}) == len(held), "a message is tracked twice"
    assert unsettled.size >= sum(each.size for each in held), "the tracked size is too small"
    assert all(each.number for each in unsettled.sent), "a sent message has no sequence number"


@check_invariants.register
def _check_channel_lifecycle(channel: ChannelLifecycle) -> None:
    state = channel.state
    assert channel.closed == (state is ChannelState.CLOSED), "`closed` contradicts the state"
    check_invariants(channel.consumers)
    if state in {ChannelState.NEW, ChannelState.CLOSED}:
        return
    assert state is not ChannelState.FAILED or channel.transport.closed, "failed but open"
    assert state is not ChannelState.DISCONNECTED or channel.transport.lost, (
        "disconnected but not lost"
    )
    check_invariants(channel.publishes)


@check_invariants.register
def _check_connection_lifecycle(connection: ConnectionLifecycle) -> None:
    state = connection.state
    assert connection.closed == (state is ConnectionState.CLOSED), "`closed` contradicts the state"
    assert connection.closed or (connection.failure is not None) == (
        state is ConnectionState.FAILED
    ), state
    assert (connection.transport is not None) == (
        state in {ConnectionState.RESTORING, ConnectionState.OPEN}
    ), state
    for channel in connection.channels():
        assert not channel.closed, "a closed channel would be restored"
        check_invariants(channel)


@check_invariants.register
def _check_consumers(consumers: Consumers) -> None:
    tags = [*consumers.active, *consumers.paused, *consumers.missing]
    assert len(tags) == len(set(tags)), "a consumer is in two groups"


@check_invariants.register
def _check_delivery_buffer(buffer: DeliveryBuffer) -> None:
    tags = [each._delivery.tag for each in buffer if not each.acknowledged]
    assert tags == sorted(tags), "messages out of order"
    tags += [each.tag for each in buffer._held]
    assert len(tags) == len(set(tags)), "a message would be requeued twice"


@check_invariants.register
def _check_publish_tracker(tracker: PublishTracker) -> None:
    numbers = list(tracker.outstanding)
    assert numbers == sorted(numbers), "sequence numbers out of order"
    assert tracker.nacked.isdisjoint(numbers), "a nacked publish is still unconfirmed"
    assert tracker._waiting.keys() <= tracker.outstanding.keys(), "a waiter missed its confirm"
    assert all(limit < len(numbers) for limit, _ in tracker._threshold_waiters), "a late waiter"
    for variants in tracker._mandatory.values():
        assert variants, "a finished publish is still tracked"
        for each in variants.values():
            assert each.count >= max(1, len(each.returns)), "more returns than publishes"
