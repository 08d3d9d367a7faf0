"""Heartbeats: when the server sends one, and when it disconnects a silent client."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import ManualClock
from minibroker.model.timers import Timers
from minibroker.server.heartbeats import Heartbeats
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.constants import HEARTBEAT_FRAME

from ...support.timers import run_due
from ..pair import Client

if TYPE_CHECKING:
    from minibroker import Broker

INTERVAL = 10
"""The heartbeat interval, in seconds."""


class HeartbeatRecorder:
    """Runs `Heartbeats` on a manual clock, and records the times of heartbeats and timeouts."""

    def __init__(self) -> None:
        self.timers = Timers()
        self.sent: list[int] = []
        self.gone: list[int] = []
        self.now = 0
        self.heartbeats = Heartbeats(
            self.timers, lambda: self.sent.append(self.now), lambda: self.gone.append(self.now)
        )

    def advance(self, milliseconds: int) -> None:
        """Advance the clock and run the timers that are due."""
        end = self.now + milliseconds
        while (due := self.timers.next) is not None and due <= end:
            self.now = due
            run_due(self.timers, due)
        self.now = end


@pytest.mark.semantics(9)
def test_a_heartbeat_is_sent_after_half_an_interval_without_output() -> None:
    recorder = HeartbeatRecorder()
    recorder.heartbeats.start(0, INTERVAL)
    recorder.advance(15_000)
    assert recorder.sent == [5_000, 10_000, 15_000]
    recorder.heartbeats.sent = True
    recorder.advance(10_000)
    assert recorder.sent[3:] == [25_000]


@pytest.mark.semantics(9)
def test_two_silent_intervals_time_out_and_one_does_not() -> None:
    recorder = HeartbeatRecorder()
    recorder.heartbeats.start(0, INTERVAL)
    recorder.heartbeats.received = True
    recorder.advance(29_999)  # active in the first interval, silent in the second
    assert recorder.gone == []
    recorder.heartbeats.received = True
    recorder.advance(20_001)
    assert recorder.gone == [50_000]


@pytest.mark.semantics(9)
def test_a_client_that_never_sends_times_out_after_two_intervals() -> None:
    recorder = HeartbeatRecorder()
    recorder.heartbeats.start(0, INTERVAL)
    recorder.advance(19_999)
    assert recorder.gone == []
    recorder.advance(1)
    assert recorder.gone == [20_000]


@pytest.mark.semantics(17)
def test_a_client_does_not_time_out_while_reading_is_paused() -> None:
    recorder = HeartbeatRecorder()
    recorder.heartbeats.start(0, INTERVAL)
    recorder.heartbeats.paused = True
    recorder.advance(100_000)
    assert recorder.gone == []
    recorder.heartbeats.paused = False
    recorder.advance(20_000)
    assert recorder.gone == [120_000]


@pytest.mark.semantics(9)
def test_an_interval_of_0_disables_heartbeats() -> None:
    recorder = HeartbeatRecorder()
    recorder.heartbeats.start(0, 0)
    assert recorder.timers.next is None


def test_no_timer_fires_after_stop() -> None:
    recorder = HeartbeatRecorder()
    recorder.heartbeats.start(0, INTERVAL)
    recorder.heartbeats.stop()
    recorder.advance(100_000)
    assert (recorder.sent, recorder.gone) == ([], [])


# -- On a connection


@pytest.mark.semantics(9)
def test_an_idle_connection_sends_heartbeats(broker: Broker, clock: ManualClock) -> None:
    client = Client(broker).open(1, heartbeat=INTERVAL)
    client.raw()
    woken = client.outlet.wakeups
    clock.advance(5)  # the handshake counts as output
    assert client.raw() == b""
    clock.advance(5)
    assert client.outlet.wakeups > woken
    assert client.raw() == HEARTBEAT_FRAME
    for _ in range(3):
        clock.advance(5)
        assert client.raw() == HEARTBEAT_FRAME


@pytest.mark.semantics(9)
def test_any_input_keeps_a_connection_alive(broker: Broker, clock: ManualClock) -> None:
    client = Client(broker).open(1, heartbeat=INTERVAL)
    for _ in range(10):
        clock.advance(19)
        client.feed(HEARTBEAT_FRAME[:1])
        client.feed(HEARTBEAT_FRAME[1:])
    client.declare(1, "q")
    clock.advance(30)
    assert client.server.aborted
    assert client.outlet.events[-1][1]["reason"] == "missed heartbeats"


@pytest.mark.semantics(9)
def test_a_dead_clients_messages_are_requeued(broker: Broker, clock: ManualClock) -> None:
    dead, other = Client(broker).open(1, heartbeat=INTERVAL), Client(broker).open(1)
    dead.declare(1, "mine", exclusive=True, durable=False)
    dead.declare(1, "q")
    dead.publish(1, b"m", key="q")
    dead.send(1, spec.BasicGet("q"))
    clock.advance(40)
    assert "mine" not in broker.vhosts["/"].queues
    (got,) = other.send(1, spec.BasicGet("q"))
    assert got.body == b"m"


@pytest.mark.semantics(9)
def test_without_heartbeats_a_silent_client_stays_connected(
    broker: Broker, clock: ManualClock
) -> None:
    client = Client(broker).open(1)
    clock.advance("10m")
    client.declare(1, "q")
    assert client.frames.heartbeats == 0
