"""Every pair of connection state and event, and events that interrupt a reconnect."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import count, product

import pytest

from minibroker.wire.amqp import spec
from minibroker_client.exceptions import ConnectionLost, RecoverableConnectionError
from minibroker_client.lifecycle.connection import (
    ConnectionEvent,
    ConnectionLifecycle,
    ConnectionState,
)
from minibroker_client.lifecycle.policy import ASYNCIO, BLOCKING
from minibroker_client.transport.steps import run

from ...support.client_invariants import check_invariants
from .fakes import FakeConnection, open_channel, run_interrupted

# The state after each event. A dash marks an illegal pair.
HEADER, *ROWS = map(str.split, """\
                  CONNECTED  RESTORED      LOST          GAVE_UP  CLOSE
    NEW           RESTORING  NEW           NEW           -        CLOSED
    RESTORING     -          OPEN          DISCONNECTED  -        CLOSED
    OPEN          -          -             DISCONNECTED  -        CLOSED
    DISCONNECTED  RESTORING  DISCONNECTED  DISCONNECTED  FAILED   CLOSED
    FAILED        -          -             FAILED        -        CLOSED
    CLOSED        CLOSED     CLOSED        CLOSED        CLOSED   CLOSED
""".strip().splitlines())  # fmt: skip
EXPECTED = {
    (state, event): result
    for state, *results in ROWS
    for event, result in zip(HEADER, results, strict=True)
}


def connected(policy=BLOCKING):
    lifecycle = ConnectionLifecycle(policy)
    run(lifecycle.establish(FakeConnection(), 0))
    return lifecycle


def call_in_state(state, action):
    """Bring a lifecycle into a state through its public methods, and call `action` with it."""
    lifecycle = ConnectionLifecycle(BLOCKING) if state in {"NEW", "RESTORING"} else connected()
    if state in {"DISCONNECTED", "FAILED"}:
        lifecycle.disconnect()
    if state == "FAILED":
        lifecycle.give_up(OSError())
    if state == "CLOSED":
        lifecycle.close()

    class Done(Exception):
        pass

    def act():
        assert lifecycle.state.name == state
        check_invariants(lifecycle)
        action(lifecycle)
        raise Done

    with pytest.raises(Done):
        run(lifecycle.establish(FakeConnection(), 0, act)) if state == "RESTORING" else act()


def send(lifecycle, event):
    match event:
        case "LOST":
            lifecycle.disconnect()
        case "GAVE_UP":
            lifecycle.give_up(OSError())
        case "CLOSE":
            lifecycle.close()
        case _:  # `establish` sends these two only as part of a sequence
            lifecycle._handle(ConnectionEvent[event])


@pytest.mark.parametrize(
    ("state", "event"), list(product(ConnectionState.__members__, ConnectionEvent.__members__))
)
def test_an_event_leads_to_the_expected_state_or_is_rejected(state, event):
    def check(lifecycle):
        if EXPECTED[state, event] == "-":
            with pytest.raises(KeyError):
                send(lifecycle, event)
            assert lifecycle.state.name == state
        else:
            send(lifecycle, event)
            assert lifecycle.state.name == EXPECTED[state, event]

    call_in_state(state, check)


@pytest.mark.parametrize("state", ["NEW", "OPEN", "DISCONNECTED"])
def test_establishing_passes_through_restoring_to_open(state):
    def check(lifecycle):
        transport, seen = FakeConnection(), []
        run(lifecycle.establish(transport, 0, lambda: seen.append(lifecycle.state.name)))
        assert [*seen, lifecycle.state.name] == ["RESTORING", "OPEN"]
        assert lifecycle.open_transport() is transport

    call_in_state(state, check)


def test_a_closed_connection_closes_a_new_transport():
    lifecycle, transport = connected(), FakeConnection()
    lifecycle.close()
    with pytest.raises(ConnectionLost, match="closed"):
        run(lifecycle.establish(transport, 0))
    assert transport.closed
    assert (lifecycle.state, lifecycle.transport) == (ConnectionState.CLOSED, None)


@pytest.mark.parametrize("error", [ConnectionLost("lost"), KeyboardInterrupt()], ids=repr)
def test_a_failed_restoration_closes_the_transport_and_can_be_repeated(error):
    lifecycle, transport = connected(), FakeConnection()
    channel = open_channel(lifecycle, "jobs")
    lifecycle.disconnect().close()

    def fail():
        raise error

    with pytest.raises(type(error)):
        run(lifecycle.establish(transport, 0, fail))
    assert transport.closed
    assert lifecycle.state is ConnectionState.DISCONNECTED
    run(lifecycle.establish(FakeConnection(), 0))
    assert channel.transport.consumers == {"jobs"}


def reconnect(lifecycle, transport):
    with suppress(RecoverableConnectionError):
        run(lifecycle.establish(transport, 0))


def interrupted_reconnects(method, policy, is_first):
    """Yield the lifecycle and its transport after `method` has interrupted each line in turn."""

    def interrupt(lifecycle):
        if (transport := method(lifecycle)) is not None:
            transport.close()

    for step in count():
        lifecycle, transport = ConnectionLifecycle(policy), FakeConnection()
        if not is_first:
            reconnect(lifecycle, FakeConnection())
            open_channel(lifecycle, "jobs").record(spec.ExchangeDeclare("events"))
            lifecycle.disconnect().close()
        operation = partial(reconnect, lifecycle, transport)
        if not run_interrupted(operation, partial(interrupt, lifecycle), step):
            return
        yield lifecycle, transport


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize("policy", [BLOCKING, ASYNCIO], ids=["blocking", "asyncio"])
def test_closing_at_any_point_of_a_reconnect_is_final(policy, is_first):
    for lifecycle, transport in interrupted_reconnects(ConnectionLifecycle.close, policy, is_first):
        assert lifecycle.state is ConnectionState.CLOSED
        assert transport.closed
        check_invariants(lifecycle)


@pytest.mark.parametrize("is_first", [True, False])
def test_a_connection_recovers_after_a_drop_at_any_point_of_a_reconnect(is_first):
    for lifecycle, _ in interrupted_reconnects(ConnectionLifecycle.disconnect, BLOCKING, is_first):
        assert lifecycle.connected or lifecycle.state is ConnectionState.DISCONNECTED
        if lifecycle.connected:
            lifecycle.disconnect().close()
        reconnect(lifecycle, FakeConnection())
        assert lifecycle.state is ConnectionState.OPEN
        consumers = [each.transport.consumers for each in lifecycle.channels()]
        assert consumers == ([] if is_first else [{"jobs"}])
        check_invariants(lifecycle)
