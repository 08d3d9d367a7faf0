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

Tell = Callable[..., None]
ON = "channel 1 of connection 1"


@pytest.fixture
def seen() -> Traffic:
    return Traffic("/")


@pytest.fixture
def tell(seen: Traffic) -> Tell:
    """Return a function that emits an event, by default on channel 1 of connection 1."""

    def telling(kind: type[Event], *values: Any, channel: int = 1, vhost: str = "/") -> None:
        seen.on_event(kind(1, channel, "client", 0.0, vhost, *values))

    return telling


def publish(tell: Tell, body: bytes, number: int = 0) -> None:
    tell(Published, "", "q", False, number, len(body), Properties(), body)


def deliver(tell: Tell, number: int, tag: str = "t", **more: Any) -> None:
    no_ack = more.get("no_ack", False)
    body = b"%d" % number
    tell(Delivered, "q", tag, number, False, "", "q", 1, "", Properties(), body, no_ack)


def test_a_delivery_is_unacked_until_it_is_settled(seen: Traffic, tell: Tell) -> None:
    for number in range(1, 6):
        deliver(tell, number)
    deliver(tell, 6, no_ack=True)
    deliver(tell, 7, tag="")
    assert [each.body for each in seen.unacked("q")] == [b"1", b"2", b"3", b"4", b"5", b"7"]
    assert seen.unacked("r") == []
    assert seen.in_flight() == [
        f"consumer 't' on {ON} holds 5 unacked from queue 'q': b'1', b'2', b'3', ...",
        f"{ON} holds 1 unacked from queue 'q': b'7'",
    ]
    tell(Settled, 2, False, "ack", False)
    assert [each.body for each in seen.unacked("q")] == [b"1", b"3", b"4", b"5", b"7"]
    tell(Settled, 4, True, "nack", False)
    assert [each.body for each in seen.unacked("q")] == [b"5", b"7"]
    tell(Settled, 0, True, "ack", False)
    assert seen.in_flight() == []


def test_publish_is_in_flight_until_it_is_confirmed(seen: Traffic, tell: Tell) -> None:
    publish(tell, b"0")
    publish(tell, b"1", 1)
    publish(tell, b"2", 2)
    assert seen.in_flight() == [f"{ON} is waiting for 2 confirms: b'1', b'2'"]
    tell(Confirmed, 2, True, True)
    assert seen.in_flight() == []
    assert [each.message.body for each in seen.published] == [b"0", b"1", b"2"]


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
    seen: Traffic, tell: Tell, end: tuple[Any, ...], channel: int
) -> None:
    deliver(tell, 1)
    tell(*end, channel=2)
    assert len(seen.in_flight()) == 1
    tell(*end, channel=channel)
    assert seen.in_flight() == []


def test_transactional_operations_apply_at_commit(seen: Traffic, tell: Tell) -> None:
    deliver(tell, 1)
    tell(Selected, "tx")
    publish(tell, b"no")
    tell(Transacted, "rollback")
    publish(tell, b"yes")
    tell(Settled, 1, False, "ack", False)
    assert seen.published == []
    assert seen.in_flight() == [
        f"consumer 't' on {ON} holds 1 unacked from queue 'q': b'1'",
        f"{ON} has not committed 2 publishes and acks",
    ]
    tell(Transacted, "commit")
    assert [each.message.body for each in seen.published] == [b"yes"]
    assert seen.in_flight() == []


def test_traffic_tracks_the_queues_that_clients_use(seen: Traffic, tell: Tell) -> None:
    declaration: tuple[Any, ...] = (True, False, False, {}, False, False)
    tell(Consuming, "theirs", "t", False, False, {})
    tell(QueueDeclared, "q", *declaration)
    tell(QueueDeclared, "r", *declaration)
    tell(QueueDeleted, "r")
    tell(QueueDeclared, "elsewhere", *declaration, vhost="other")
    assert list(seen.queues) == ["theirs", "q"]


def test_wait_returns_on_the_next_event(seen: Traffic, tell: Tell) -> None:
    telling = threading.Timer(0, publish, (tell, b"1"))
    before = seen.changes
    telling.start()
    for _ in itertools.takewhile(lambda _: seen.changes == before, itertools.count()):
        seen.wait(0.01)
    telling.join()
    assert seen.idle() < 60
