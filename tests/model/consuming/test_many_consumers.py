"""Removing a consumer costs about the same, however many consumers its queue has."""

from random import Random

import pytest

from minibroker import Broker, ManualClock
from minibroker.model.queues import Consumer

from ...fuzz.cost import cost_of

QUEUES = {
    "classic": {},
    "single-active": {"x-single-active-consumer": True},
    "quorum": {"x-queue-type": "quorum"},
    "stream": {"x-queue-type": "stream"},
}


def cost_of_cancelling(count, arguments):
    with Broker(clock=ManualClock()) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q", durable=True, arguments=arguments)
        channel.qos(1)
        tags = [channel.consume("q") for _ in range(count)]
        Random(1).shuffle(tags)
        cost = cost_of(lambda: [channel.cancel(tag) for tag in tags])
        broker._check()
        return cost.steps


@pytest.mark.parametrize("kind", QUEUES)
def test_cancelling_all_consumers_of_a_queue_is_not_quadratic(kind, monkeypatch):
    # Makes the comparisons in a linear search count as calls.
    monkeypatch.setattr(Consumer, "__eq__", lambda one, other: one is other)
    assert cost_of_cancelling(400, QUEUES[kind]) < 6 * cost_of_cancelling(100, QUEUES[kind])
