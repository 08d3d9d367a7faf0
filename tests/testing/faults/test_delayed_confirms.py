"""Delayed publisher confirms."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.testing import NotSettled

from .outboxes import confirms

if TYPE_CHECKING:
    from minibroker import ManualClock
    from minibroker.model.channel import Channel
    from minibroker.testing import TestBroker
    from minibroker.testing.faults import Faults


def test_settle_waits_for_delayed_confirms(
    broker: TestBroker, faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.after(publish=1).delay_confirm("90s")
    faults.after(publish=2).delay_confirm()
    channel.publish("", "q", b"1")
    channel.publish("", "q", b"2")
    with pytest.raises(NotSettled) as raised:
        broker.settle(timeout=0)
    text = str(raised.value)
    name = "on channel 1 of connection 1"
    assert f"the confirm of publish 1 {name} is delayed until 2024-01-01 00:01:30.000" in text
    assert f"the confirm of publish 2 {name} is held until faults.release()" in text
    assert "injected faults:\n  2024-01-01 00:00:00.000  delay_confirm('90s') at publish to" in text
    clock.advance("2m")
    faults.release()
    broker.settle(timeout=0)


def test_confirms_are_sent_in_due_or_publish_order(
    faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.after(publish=1).delay_confirm("3s")
    faults.after(publish=2).delay_confirm("1s")
    faults.after(publish=3).delay_confirm("2s")
    for _ in range(3):
        channel.publish("", "q", b"1")
    clock.advance("1s")
    assert confirms(channel) == [(2, True)]
    faults.release()
    assert confirms(channel) == [(1, True), (3, True)]
    clock.advance("1m")
    assert confirms(channel) == []


def test_no_confirm_is_sent_on_a_closed_channel(
    broker: TestBroker, faults: Faults, channel: Channel, clock: ManualClock
) -> None:
    faults.on("publish").delay_confirm("1s")
    channel.publish("", "q", b"1")
    channel.close()
    broker.settle(timeout=0)
    clock.advance("1s")
    assert confirms(channel) == []
