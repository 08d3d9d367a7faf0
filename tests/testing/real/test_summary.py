"""What a failed test is told of its broker."""

from __future__ import annotations

from minibroker.testing.real import RealBroker
from minibroker.wire.amqp.spec import QueueDeclare

from .conftest import Connect


def test_it_tells_what_was_published_and_what_is_there(
    broker: RealBroker, connect: Connect
) -> None:
    assert broker._summary() == ""
    raw = connect().channel().raw
    raw.call(QueueDeclare("q"))
    raw.call(QueueDeclare("mine", exclusive=True))
    for number in range(12):
        raw.publish("", "q", b"%d" % number, raw.properties({}))
    raw.get("q")
    lines = broker._summary().splitlines()
    assert lines[:3] == [
        "published, 12:",
        "  ... 2 before these:",
        "  default exchange, routing key 'q': b'2'",
    ]
    assert lines[12:] == [
        "queues:",
        "  'q': 11 ready, 1 unacked, 0 consumers",
        "in flight:",
        "  channel 1 of connection 1 holds 1 unacked of queue 'q': b'0'",
    ]
