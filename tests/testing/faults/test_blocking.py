"""Publishers that wait because a test says so, beside the broker's own reasons."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import PublisherBlocked
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    from minibroker import ManualClock
    from minibroker.model.channel import Channel
    from minibroker.testing.faults import Faults


def test_a_publisher_waits_and_is_told_why(faults: Faults, channel: Channel) -> None:
    faults.block("1m")
    with pytest.raises(
        PublisherBlocked, match="low on memory: publishers are blocked by an injected fault"
    ):
        channel.publish("", "q", b"1", timeout=0)
    faults.release()
    channel.publish("", "q", b"1", timeout=0)


def test_blocking_again_counts_from_then_on(
    faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.block("10s")
    clock.advance("9s")
    faults.block("10s")
    clock.advance("9s")
    assert channel.gate.on
    clock.advance("1s")
    assert not channel.gate.on
    faults.block()
    clock.advance("30d")
    assert channel.gate.on, "there is no end but release"
    faults.release()
    assert not channel.gate.on
    faults.release()


def test_the_gate_stays_shut_when_the_broker_has_a_reason_of_its_own() -> None:
    with TestBroker(memory_limit=10) as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", bytes(100))
        assert channel.gate.words == "low on memory"
        broker.faults.block("1s")
        assert channel.gate.words == "low on memory & disk"
        broker.faults.release()
        assert channel.gate.words == "low on memory"


def test_nonsense_for_a_duration_blocks_nobody(faults: Faults, channel: Channel) -> None:
    with pytest.raises(ValueError, match="'soon' is not a duration"):
        faults.block("soon")
    assert not channel.gate.on
