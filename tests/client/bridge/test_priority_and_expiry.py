"""What a message is in its source queue, as far as a link can know."""

from __future__ import annotations

from collections import deque
from types import SimpleNamespace
from typing import Any

import pytest

from minibroker.testing import TestBroker
from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge.transforms import OutgoingMessage, SourceQueue


def noted(delivery: Any, arguments: dict[str, Any] | None = None, **values: Any) -> OutgoingMessage:
    """At the time 100."""
    outgoing = OutgoingMessage(1, "k", b"", values)
    SourceQueue(arguments).note(outgoing, delivery, 100.0)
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
def test_behind_a_socket_the_arguments_tell_what_a_priority_means(
    arguments: dict[str, Any] | None, priority: int | None, level: int
) -> None:
    assert noted(object(), arguments, priority=priority).level == level


def test_what_is_leased_from_another_system_has_the_level_that_the_arguments_tell() -> None:
    leased = SimpleNamespace(queue=SimpleNamespace(ready=deque()), expires=None)
    assert noted(leased, {"x-max-priority": 9}, priority=5).level == 5


def test_behind_a_socket_the_time_to_live_counts_from_now() -> None:
    outgoing = noted(object(), expiration="5000")
    assert (outgoing.expires, outgoing.lives) == (105.0, 105.0)
    assert noted(object()).expires is None


@pytest.mark.parametrize(
    ("own", "queues", "expires", "lives"),
    [
        ("60000", None, 140.0, 140.0),
        ("60000", 30_000, 110.0, 140.0),
        ("30000", 60_000, 110.0, 110.0),
        (None, 30_000, 110.0, None),
    ],
)
def test_a_queue_in_this_process_knows_how_long_a_message_has_waited(
    own: str | None, queues: int | None, expires: float, lives: float | None
) -> None:
    """Its own limit decides when it gives a message up; the message's travels on."""
    with TestBroker() as broker, Connection(broker) as connection:
        raw = connection.channel().raw
        arguments: dict[str, Any] = {} if queues is None else {"x-message-ttl": queues}
        raw.call(QueueDeclare("q", arguments=arguments))
        values: dict[str, Any] = {} if own is None else {"expiration": own}
        raw.publish("", "q", b"", raw.properties(values))
        broker.clock.advance(20)
        fetched = raw.get("q")
        assert fetched is not None
        outgoing = noted(fetched.delivery, **values)
    assert (outgoing.expires, outgoing.lives) == (expires, lives)
