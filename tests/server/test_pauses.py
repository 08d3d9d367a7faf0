"""A server with its own loop pauses while a publisher streams, but never while a client waits."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.server.pacing import (
    ACTIVITY_WINDOW,
    LARGE_READ_SIZE,
    PAUSE,
    STREAM_THRESHOLD,
    Pacer,
)
from minibroker.server.protocol import BUSY_UNACKED
from minibroker.wire.amqp import spec
from minibroker.wire.native import ACK, PUBLISH

from .native.native_pair import NativeClient

if TYPE_CHECKING:
    from minibroker import Broker

SINGLE = [PUBLISH, 1, [["", "q", b"", False], b"body"]]


class PacerDriver:
    def __init__(self) -> None:
        self.now = 100.0
        self.pauses: list[float] = []
        self.pacer = Pacer(lambda: self.now, self.pauses.append)

    def pauses_after(self, *reads: tuple[int, int, bool]) -> bool:
        self.pauses.clear()
        for read in reads:
            self.pacer.record_read(*read)
        self.pacer.end_iteration()
        return self.pauses == [PAUSE]


STREAMING, ONE, WAITING = (1000, STREAM_THRESHOLD, False), (100, 1, False), (100, 0, True)


def test_the_server_pauses_during_a_stream_and_stops_soon_after() -> None:
    turns = PacerDriver()
    assert not turns.pauses_after((1000, STREAM_THRESHOLD - 1, False))
    assert turns.pauses_after(STREAMING)
    assert turns.pauses_after(ONE)
    turns.now += 2 * ACTIVITY_WINDOW
    assert not turns.pauses_after(ONE)


def test_a_waiting_client_suspends_the_pauses() -> None:
    turns = PacerDriver()
    assert not turns.pauses_after(STREAMING, WAITING)
    assert not turns.pauses_after(STREAMING)
    turns.now += 2 * ACTIVITY_WINDOW
    assert turns.pauses_after(STREAMING)


def test_there_is_no_pause_after_a_large_read_or_none() -> None:
    turns = PacerDriver()
    assert not turns.pauses_after((LARGE_READ_SIZE, 100, False))
    assert not turns.pauses_after()


@pytest.fixture
def client(broker: Broker) -> NativeClient:
    client = NativeClient(broker).open(1)
    client.declare()
    return client


def test_single_publishes_are_counted_for_each_read(client: NativeClient) -> None:
    for count in (3, 20, 1):
        client.send(*[SINGLE] * count)
        assert (client.server.publishes, client.server.awaits_reply) == (count, False)


def test_a_client_that_gets_a_reply_or_a_confirm_counts_as_waiting(client: NativeClient) -> None:
    client.ask(1, spec.ConfirmSelect())
    assert client.server.awaits_reply
    client.send(*[SINGLE] * STREAM_THRESHOLD)
    assert client.server.awaits_reply


@pytest.mark.parametrize(("prefetch", "waits"), [(1, True), (10, True), (BUSY_UNACKED, False)])
def test_a_consumer_whose_ack_releases_a_delivery_waits_unless_it_has_many_unacked(
    client: NativeClient, prefetch: int, waits: bool
) -> None:
    client.send(*[SINGLE] * (prefetch + 1))
    client.ask(1, spec.BasicQos(0, prefetch, False))
    client.send_method(1, spec.BasicConsume("q", "me"))
    assert client.send([ACK, 1, [1, 1]])
    assert client.server.awaits_reply is waits
