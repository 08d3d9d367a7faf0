"""How a link determines the priority level and expiry of a message in its source queue."""

from __future__ import annotations

from typing import Any

import pytest

from minibroker.testing import TestBroker
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge.transforms import OutgoingMessage, SourceQueue
from minibroker_client.remote.remote_queue import RemoteEntry, RemoteQueue


def annotated(
    delivery: Any, arguments: dict[str, Any] | None = None, **values: Any
) -> OutgoingMessage:
    """Return an outgoing message that `SourceQueue` has annotated at time 100."""
    outgoing = OutgoingMessage(1, "k", b"", values)
    SourceQueue(arguments).annotate(outgoing, delivery, 100.0)
    return outgoing


@pytest.mark.parametrize(
    ("arguments", "priority", "level"),
    [
        (None, 5, 0),
        ({"x-max-priority": 9}, None, 0),
        ({"x-max-priority": 9}, 5, 5),
        ({"x-max-priority": 3}, 5, 3),
        ({"x-queue-type": "quorum"}, 4, 0),
        ({"x-queue-type": "quorum"}, 7, 5),
    ],
)
def test_over_tcp_the_queue_arguments_determine_the_priority_level(
    arguments: dict[str, Any] | None, priority: int | None, level: int
) -> None:
    assert annotated(object(), arguments, priority=priority).level == level


def test_on_a_backend_the_queue_arguments_determine_the_priority_level() -> None:
    leased = RemoteEntry.__new__(RemoteEntry)
    leased.queue, leased.expires = RemoteQueue.__new__(RemoteQueue), None
    assert annotated(leased, {"x-max-priority": 9}, priority=5).level == 5


def test_over_tcp_the_ttl_counts_from_the_delivery() -> None:
    outgoing = annotated(object(), expiration="5000")
    assert (outgoing.expires, outgoing.target_expires) == (105.0, 105.0)
    assert annotated(object()).expires is None


@pytest.mark.parametrize(
    ("message_ttl", "queue_ttl", "expires", "target_expires"),
    [
        ("60000", None, 140.0, 140.0),
        ("60000", 30_000, 110.0, 140.0),
        ("30000", 60_000, 110.0, 110.0),
        (None, 30_000, 110.0, None),
    ],
)
def test_in_process_the_ttl_accounts_for_the_time_in_the_queue(
    message_ttl: str | None, queue_ttl: int | None, expires: float, target_expires: float | None
) -> None:
    """The queue's TTL applies only at the source. The message's TTL is passed to the target."""
    with TestBroker() as broker, Connection(broker) as connection:
        raw = connection.channel().raw
        arguments: dict[str, Any] = {} if queue_ttl is None else {"x-message-ttl": queue_ttl}
        raw.call(QueueDeclare("q", arguments=arguments))
        values: dict[str, Any] = {} if message_ttl is None else {"expiration": message_ttl}
        raw.publish("", "q", b"", raw.properties(values))
        broker.clock.advance(20)
        fetched = raw.get("q")
        assert fetched is not None
        outgoing = annotated(fetched.delivery, **values)
    assert (outgoing.expires, outgoing.target_expires) == (expires, target_expires)
