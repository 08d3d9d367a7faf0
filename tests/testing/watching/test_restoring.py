"""Restores, kills and resets are not recorded as client activity."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from minibroker.testing import TestBroker
from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from minibroker.model.channel import Channel
    from minibroker.wire.fields import Table

BACK = "the test restored a snapshot"


def publish(channel: Channel, name: str) -> None:
    channel.publish("", "q", name.encode(), Properties(message_id=name))


def test_restore_records_each_net_change_once_with_the_reason(
    broker: TestBroker, channel: Channel
) -> None:
    channel.declare_queue("q")
    for name in ("acked", "held", "stays"):
        publish(channel, name)
    saved = broker.save()
    channel.get("q", no_ack=True)
    channel.get("q")
    publish(channel, "new")
    broker.restore(saved)
    texts = {
        name: [step.text for step in broker.journey(name).steps][2:]
        for name in ("acked", "held", "stays", "new")
    }
    assert texts == {
        "acked": [
            "fetched from queue 'q' by channel 1 of connection 1 (auto-ack)",
            f"restored to queue 'q': {BACK}",
        ],
        "held": [
            "fetched from queue 'q' by channel 1 of connection 1",
            f"restored to queue 'q': {BACK}",
        ],
        "stays": [],
        "new": [f"removed from queue 'q': {BACK}"],
    }
    assert broker.dead_letters() == []


def test_journey_continues_after_a_restore(broker: TestBroker, channel: Channel) -> None:
    channel.declare_queue("q")
    publish(channel, "m1")
    broker.restore(broker.save())
    broker.connect().channel().get("q", no_ack=True)
    assert broker.journey("m1").what == ["published", "entered", "delivered"]


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
def test_journey_continues_after_a_kill_with_a_data_directory(tmp_path: Path, kind: str) -> None:
    with TestBroker(data=tmp_path / "log") as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True, arguments={"x-queue-type": kind})
        channel.publish("", "q", b"", Properties(delivery_mode=2, message_id="m1"))
        reading: Table = {"x-stream-offset": "first"} if kind == "stream" else {}
        channel.qos(1)
        channel.consume("q", arguments=reading)
        broker.restart()
        channel = broker.connect().channel()
        channel.qos(1)
        channel.consume("q", arguments=reading)
        what = [each for each in broker.journey("m1").what if each != "requeued"]
        assert what == ["published", "entered", "delivered", "delivered"]


def test_reset_does_not_add_steps_to_an_existing_journey(
    broker: TestBroker, channel: Channel
) -> None:
    channel.declare_queue("q")
    publish(channel, "m1")
    channel.get("q")
    journey = broker.journey("m1")
    broker.reset()
    assert journey.what == ["published", "entered", "delivered"]
    assert broker.published() == []
