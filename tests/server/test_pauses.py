"""A server with its own loop pauses while a publisher streams, but never while a client waits."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.server.pacing import ENOUGH, LASTS, PAUSE, STREAM, Pacer
from minibroker.server.protocol import AT_HAND
from minibroker.wire.amqp import spec
from minibroker.wire.native import ACK, PUBLISH

from .native.native_pair import NativeClient

if TYPE_CHECKING:
    from minibroker import Broker

SINGLE = [PUBLISH, 1, [["", "q", b"", False], b"body"]]


class Turns:
    def __init__(self) -> None:
        self.now = 100.0
        self.pauses: list[float] = []
        self.pacer = Pacer(lambda: self.now, self.pauses.append)

    def pauses_after(self, *reads: tuple[int, int, bool]) -> bool:
        self.pauses.clear()
        for read in reads:
            self.pacer.note(*read)
        self.pacer.end_turn()
        return self.pauses == [PAUSE]


STREAMING, ONE, WAITING = (1000, STREAM, False), (100, 1, False), (100, 0, True)


def test_the_server_pauses_during_a_stream_and_stops_soon_after() -> None:
    turns = Turns()
    assert not turns.pauses_after((1000, STREAM - 1, False))
    assert turns.pauses_after(STREAMING)
    assert turns.pauses_after(ONE)
    turns.now += 2 * LASTS
    assert not turns.pauses_after(ONE)


def test_a_waiting_client_suspends_the_pauses() -> None:
    turns = Turns()
    assert not turns.pauses_after(STREAMING, WAITING)
    assert not turns.pauses_after(STREAMING)
    turns.now += 2 * LASTS
    assert turns.pauses_after(STREAMING)


def test_there_is_no_pause_after_a_large_read_or_none() -> None:
    turns = Turns()
    assert not turns.pauses_after((ENOUGH, 100, False))
    assert not turns.pauses_after()


@pytest.fixture
def client(broker: Broker) -> NativeClient:
    made = NativeClient(broker).open(1)
    made.declare()
    return made


def test_single_publishes_are_counted_for_each_read(client: NativeClient) -> None:
    for count in (3, 20, 1):
        client.send(*[SINGLE] * count)
        assert (client.server.publishes, client.server.waits) == (count, False)


def test_a_client_that_gets_a_reply_or_a_confirm_counts_as_waiting(client: NativeClient) -> None:
    client.ask(1, spec.ConfirmSelect())
    assert client.server.waits
    client.send(*[SINGLE] * STREAM)
    assert client.server.waits


@pytest.mark.parametrize(("prefetch", "waits"), [(1, True), (10, True), (AT_HAND, False)])
def test_a_consumer_whose_ack_releases_a_delivery_waits_unless_it_has_many_unacked(
    client: NativeClient, prefetch: int, waits: bool
) -> None:
    client.send(*[SINGLE] * (prefetch + 1))
    client.ask(1, spec.BasicQos(0, prefetch, False))
    client.tell(1, spec.BasicConsume("q", "me"))
    assert client.send([ACK, 1, [1, 1]])
    assert client.server.waits is waits
