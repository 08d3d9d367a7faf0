"""Tracking in-flight messages between clients and a broker from a proxy's events."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable
from typing import Any

import pytest

from minibroker import Properties
from minibroker.recording.events import (
    Closed,
    Confirmed,
    Consuming,
    Delivered,
    Event,
    NotRecorded,
    Published,
    QueueDeclared,
    QueueDeleted,
    Recovered,
    Selected,
    Settled,
    Transacted,
)
from minibroker.testing.real.traffic import Traffic

Emit = Callable[..., None]
ON = "channel 1 of connection 1"


@pytest.fixture
def traffic() -> Traffic:
    return Traffic("/")


@pytest.fixture
def emit(traffic: Traffic) -> Emit:
    """Return a function that emits an event, by default on channel 1 of connection 1."""

    def emit_event(kind: type[Event], *values: Any, channel: int = 1, vhost: str = "/") -> None:
        traffic.on_event(kind(1, channel, "client", 0.0, vhost, *values))

    return emit_event


def publish(emit: Emit, body: bytes, number: int = 0) -> None:
    emit(Published, "", "q", False, number, len(body), Properties(), body)


def deliver(emit: Emit, number: int, tag: str = "t", **more: Any) -> None:
    no_ack = more.get("no_ack", False)
    body = b"%d" % number
    emit(Delivered, "q", tag, number, False, "", "q", 1, "", Properties(), body, no_ack)


def test_a_delivery_is_unacked_until_it_is_settled(traffic: Traffic, emit: Emit) -> None:
    for number in range(1, 6):
        deliver(emit, number)
    deliver(emit, 6, no_ack=True)
    deliver(emit, 7, tag="")
    assert [each.body for each in traffic.unacked("q")] == [b"1", b"2", b"3", b"4", b"5", b"7"]
    assert traffic.unacked("r") == []
    assert traffic.in_flight() == [
        f"consumer 't' on {ON} holds 5 unacked from queue 'q': b'1', b'2', b'3', ...",
        f"{ON} holds 1 unacked from queue 'q': b'7'",
    ]
    emit(Settled, 2, False, "ack", False)
    assert [each.body for each in traffic.unacked("q")] == [b"1", b"3", b"4", b"5", b"7"]
    emit(Settled, 4, True, "nack", False)
    assert [each.body for each in traffic.unacked("q")] == [b"5", b"7"]
    emit(Settled, 0, True, "ack", False)
    assert traffic.in_flight() == []


def test_publish_is_in_flight_until_it_is_confirmed(traffic: Traffic, emit: Emit) -> None:
    publish(emit, b"0")
    publish(emit, b"1", 1)
    publish(emit, b"2", 2)
    assert traffic.in_flight() == [f"{ON} is waiting for 2 confirms: b'1', b'2'"]
    emit(Confirmed, 2, True, True)
    assert traffic.in_flight() == []
    assert [each.message.body for each in traffic.published] == [b"0", b"1", b"2"]


@pytest.mark.parametrize(
    ("end", "channel"),
    [
        ((Closed, 200, ""), 1),
        ((Closed, 200, ""), 0),
        ((NotRecorded, "why"), 0),
        ((Recovered, True), 1),
    ],
)
def test_nothing_is_in_flight_after_a_close(
    traffic: Traffic, emit: Emit, end: tuple[Any, ...], channel: int
) -> None:
    deliver(emit, 1)
    emit(*end, channel=2)
    assert len(traffic.in_flight()) == 1
    emit(*end, channel=channel)
    assert traffic.in_flight() == []


def test_transactional_operations_apply_at_commit(traffic: Traffic, emit: Emit) -> None:
    deliver(emit, 1)
    emit(Selected, "tx")
    publish(emit, b"no")
    emit(Transacted, "rollback")
    publish(emit, b"yes")
    emit(Settled, 1, False, "ack", False)
    assert traffic.published == []
    assert traffic.in_flight() == [
        f"consumer 't' on {ON} holds 1 unacked from queue 'q': b'1'",
        f"{ON} has not committed 2 publishes and acks",
    ]
    emit(Transacted, "commit")
    assert [each.message.body for each in traffic.published] == [b"yes"]
    assert traffic.in_flight() == []


def test_traffic_tracks_the_queues_that_clients_use(traffic: Traffic, emit: Emit) -> None:
    declaration: tuple[Any, ...] = (True, False, False, {}, False, False)
    emit(Consuming, "theirs", "t", False, False, {})
    emit(QueueDeclared, "q", *declaration)
    emit(QueueDeclared, "r", *declaration)
    emit(QueueDeleted, "r")
    emit(QueueDeclared, "elsewhere", *declaration, vhost="other")
    assert list(traffic.queues) == ["theirs", "q"]


def test_wait_returns_on_the_next_event(traffic: Traffic, emit: Emit) -> None:
    emit_event = threading.Timer(0, publish, (emit, b"1"))
    before = traffic.changes
    emit_event.start()
    for _ in itertools.takewhile(lambda _: traffic.changes == before, itertools.count()):
        traffic.wait(0.01)
    emit_event.join()
    assert traffic.idle() < 60
