"""How a link determines the priority level and expiry of a message in its source queue."""

from __future__ import annotations

from typing import Any

import pytest

from minibroker.model.queues.entry_info import EntryInfo
from minibroker_client.bridge.source_queue import BrokerClock, SourceQueue
from minibroker_client.bridge.transforms import OutgoingMessage


def annotated(
    info: EntryInfo | None, arguments: dict[str, Any] | None = None, **values: Any
) -> OutgoingMessage:
    """Return an outgoing message that `SourceQueue` has annotated at time 100."""
    outgoing = OutgoingMessage(1, "k", b"", values)
    SourceQueue(arguments).annotate(outgoing, info, 100.0)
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
def test_over_amqp_the_queue_arguments_determine_the_priority_level(
    arguments: dict[str, Any] | None, priority: int | None, level: int
) -> None:
    assert annotated(None, arguments, priority=priority).level == level


def test_on_a_backend_the_queue_arguments_determine_the_priority_level() -> None:
    leased = EntryInfo(1, "epoch", None, None, None)
    assert annotated(leased, {"x-max-priority": 9}, priority=5).level == 5


def test_over_amqp_the_ttl_counts_from_the_delivery() -> None:
    outgoing = annotated(None, expiration="5000")
    assert (outgoing.expires, outgoing.target_expires) == (105.0, 105.0)
    assert annotated(None).expires is None


@pytest.mark.parametrize(
    ("broker_seconds", "drained_at", "sent_at"),
    [(1, 100, 101), (3600, 100, 160), (-3600, 159, 159), (50, 159, 159)],
    ids=["waited in the socket", "clock set forward", "clock set back", "slow clock"],
)
def test_the_send_time_is_estimated_on_the_link_clock(broker_seconds, drained_at, sent_at):
    clock, start = BrokerClock(), 10**12
    clock.observe(start, 100)
    clock.drained_at = drained_at
    sent = start + 1000 * broker_seconds
    clock.observe(sent, 160)
    assert clock.to_link_time(sent) == pytest.approx(sent_at, abs=0.01)
