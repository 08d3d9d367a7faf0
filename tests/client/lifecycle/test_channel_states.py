"""Every pair of channel state and event, and the state that a reopened channel restores."""

from __future__ import annotations

from functools import partial
from itertools import count, product
from unittest import mock

import pytest

from minibroker.wire.amqp import spec
from minibroker_client.lifecycle.channel import ChannelEvent, ChannelState
from minibroker_client.lifecycle.connection import ConnectionLifecycle
from minibroker_client.lifecycle.policy import ASYNCIO, BLOCKING
from minibroker_client.transport.steps import run

from ...support.client_invariants import check_invariants
from .fakes import FakeChannel, FakeConnection, FakeFacade, open_channel, run_interrupted

# The state after each event. A dash marks an illegal pair.
HEADER, *ROWS = map(str.split, """\
                  RESTORE    RESTORED      ERROR         LOST          CLOSE
    NEW           RESTORING  -             -             -             CLOSED
    RESTORING     RESTORING  OPEN          FAILED        DISCONNECTED  CLOSED
    OPEN          RESTORING  OPEN          FAILED        DISCONNECTED  CLOSED
    FAILED        RESTORING  FAILED        FAILED        FAILED        CLOSED
    DISCONNECTED  RESTORING  DISCONNECTED  DISCONNECTED  DISCONNECTED  CLOSED
    CLOSED        CLOSED     CLOSED        CLOSED        CLOSED        CLOSED
""".strip().splitlines())  # fmt: skip
EXPECTED = {
    (state, event): result
    for state, *results in ROWS
    for event, result in zip(HEADER, results, strict=True)
}


@pytest.fixture(params=[BLOCKING, ASYNCIO], ids=["blocking", "asyncio"])
def policy(request):
    return request.param


def connected(policy):
    lifecycle = ConnectionLifecycle(policy)
    run(lifecycle.establish(FakeConnection(), 0))
    return lifecycle


def send(channel, event):
    match event:
        case "RESTORE":
            run(channel.attach(FakeConnection()))
        case "CLOSE":
            channel.close()
        case _ if channel.state is ChannelState.NEW:  # no transport channel can cause the event
            channel._handle(ChannelEvent[event])
        case "RESTORED":
            channel._finish_restoring()
        case "ERROR":
            channel.transport.fail()
        case "LOST":
            channel.transport.closed = channel.transport.lost = True
            channel.notice_loss()


PATHS = {
    "NEW": [],
    "RESTORING": ["RESTORE"],
    "OPEN": ["RESTORE", "RESTORED"],
    "FAILED": ["RESTORE", "RESTORED", "ERROR"],
    "DISCONNECTED": ["RESTORE", "RESTORED", "LOST"],
    "CLOSED": ["RESTORE", "RESTORED", "CLOSE"],
}


@pytest.mark.parametrize(
    ("state", "event"), list(product(ChannelState.__members__, ChannelEvent.__members__))
)
def test_an_event_leads_to_the_expected_state_or_is_rejected(policy, state, event):
    channel = FakeFacade(connected(policy)).lifecycle
    for each in PATHS[state]:
        send(channel, each)
    assert channel.state.name == state
    if EXPECTED[state, event] == "-":
        with pytest.raises(KeyError):
            send(channel, event)
        assert channel.state.name == state
    else:
        send(channel, event)
        assert channel.state.name == EXPECTED[state, event]
    check_invariants(channel)


def test_an_error_before_the_channel_is_open_changes_nothing(policy):
    channel = FakeFacade(connected(policy)).lifecycle
    assert channel.fail(None)
    assert channel.state is ChannelState.NEW


def test_an_error_of_a_replaced_transport_channel_changes_nothing(policy):
    connection = connected(policy)
    channel = open_channel(connection, "jobs")
    old = channel.transport
    connection.disconnect().close()
    run(connection.establish(FakeConnection(), 0))
    old.fail()
    assert channel.state is ChannelState.OPEN
    assert list(channel.consumers.active) == ["jobs"]


def test_the_policy_decides_whether_an_error_ends_the_consumers(policy):
    connection = connected(policy)
    channel = open_channel(connection, "jobs")
    channel.transport.fail()
    channel.transport.fail()
    assert connection.has_interrupted_consumers == (policy is BLOCKING)
    assert channel.facade.ended_consumers == ([] if policy is BLOCKING else ["jobs"])
    run(channel.reopen(connection.transport))
    assert channel.transport.consumers == ({"jobs"} if policy is BLOCKING else set())
    assert connection.channels() == [channel]


def test_a_reconnect_restores_modes_and_the_prefetch_limit_of_each_consumer(policy):
    connection = connected(policy)
    channel = open_channel(connection, confirming=True)
    limits = [spec.BasicQos(0, limit, False) for limit in (1, 2, 3)]
    for limit, queue in zip(limits, ("a", "b", None), strict=True):
        channel.record(limit)
        if queue is not None:
            channel.facade.consume(queue)
    old = channel.transport
    connection.disconnect().close()
    run(connection.establish(FakeConnection(), 0))
    assert channel.transport.calls == [old, spec.ConfirmSelect(), *limits]
    assert channel.transport.consumers == {"a", "b"}


def test_a_rejected_consumer_does_not_prevent_restoring_the_others(policy):
    connection = connected(policy)
    channel = open_channel(connection, "a", "gone", "b")
    connection.disconnect().close()
    run(connection.establish(FakeConnection(deleted_queues={"gone"}), 0))
    assert channel.state is ChannelState.OPEN
    assert channel.transport.consumers == set(channel.consumers.active) == {"a", "b"}
    assert list(channel.consumers.missing) == ([] if policy is BLOCKING else ["gone"])
    check_invariants(connection)


@pytest.mark.parametrize("cancelled", ["a", "b"])
def test_a_consumer_that_is_cancelled_during_a_restoration_is_not_left_running(policy, cancelled):
    connection = connected(policy)
    channel = open_channel(connection)
    channel.record(spec.BasicQos(0, 1, False))
    channel.facade.consume("a")
    channel.facade.consume("b")
    connection.disconnect().close()
    # The cancel happens while the prefetch limit of the first consumer is being set.
    with mock.patch.object(FakeChannel, "call", side_effect=lambda _: channel.cancel(cancelled)):
        run(connection.establish(FakeConnection(), 0))
    assert channel.transport.consumers == set(channel.consumers.active) == {"a", "b"} - {cancelled}


def close(channel):
    channel.close()
    channel.transport.close()


def reopen(channel):
    run(channel.reopen(channel.source))


def test_closing_at_any_point_of_a_reopening_is_final():
    for step in count():
        connection = connected(BLOCKING)
        channel = open_channel(connection, "jobs", confirming=True)
        channel.transport.fail()
        if not run_interrupted(partial(reopen, channel), partial(close, channel), step):
            break
        assert channel.state is ChannelState.CLOSED
        assert all(each.closed for each in connection.transport.channels), step
        assert not connection.channels()
