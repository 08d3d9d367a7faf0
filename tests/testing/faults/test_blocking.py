"""`Faults.block`, alone and together with the broker's own alarms."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.errors import PublisherBlocked
from minibroker.testing import TestBroker

if TYPE_CHECKING:
    from minibroker import ManualClock
    from minibroker.model.channel import Channel
    from minibroker.testing.faults import Faults


def test_blocked_publisher_gets_the_reason(faults: Faults, channel: Channel) -> None:
    faults.block("1m")
    with pytest.raises(
        PublisherBlocked, match="low on memory: publishers are blocked by an injected fault"
    ):
        channel.publish("", "q", b"1", timeout=0)
    faults.release()
    channel.publish("", "q", b"1", timeout=0)


def test_blocking_again_restarts_the_duration(
    faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.block("10s")
    clock.advance("9s")
    faults.block("10s")
    clock.advance("9s")
    assert channel.flow_control.blocked
    clock.advance("1s")
    assert not channel.flow_control.blocked
    faults.block()
    clock.advance("30d")
    assert channel.flow_control.blocked, "only release() may unblock the broker"
    faults.release()
    assert not channel.flow_control.blocked
    faults.release()


def test_release_does_not_clear_a_real_memory_alarm() -> None:
    with TestBroker(memory_limit=10) as broker, broker.connect() as connection:
        channel = connection.channel()
        channel.declare_queue("q")
        channel.publish("", "q", bytes(100))
        assert channel.flow_control.blocked_reason == "low on memory"
        broker.faults.block("1s").optional()
        assert channel.flow_control.blocked_reason == "low on memory & disk"
        broker.faults.release()
        assert channel.flow_control.blocked_reason == "low on memory"


def test_invalid_duration_does_not_block(faults: Faults, channel: Channel) -> None:
    with pytest.raises(ValueError, match="'soon' is not a duration"):
        faults.block("soon")
    assert not channel.flow_control.blocked
