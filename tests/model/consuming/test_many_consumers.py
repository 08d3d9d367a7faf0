"""Removing or serving a consumer costs about the same, however many consumers its queue has."""

from random import Random

import pytest

from minibroker import Broker, ManualClock
from minibroker.model.queues import Consumer

from ...fuzz.cost import cost_of
from ...support.invariants import check_invariants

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
        check_invariants(broker)
        return cost.steps


@pytest.mark.parametrize("kind", QUEUES)
def test_cancelling_all_consumers_of_a_queue_is_not_quadratic(kind, monkeypatch):
    # Makes the comparisons in a linear search count as calls.
    monkeypatch.setattr(Consumer, "__eq__", lambda one, other: one is other)
    assert cost_of_cancelling(400, QUEUES[kind]) < 6 * cost_of_cancelling(100, QUEUES[kind])


def cost_of_acking_with_distinct_priorities(count):
    with Broker(clock=ManualClock()) as broker:
        channel = broker.connect().channel()
        channel.declare_queue("q")
        channel.qos(1)
        for _ in range(2 * count):
            channel.publish("", "q", b"")
        for priority in range(count):
            channel.consume("q", arguments={"x-priority": priority})
        cost = cost_of(channel.ack, 0, True)
        check_invariants(broker)
        return cost.steps


@pytest.mark.integration
def test_delivering_to_consumers_of_distinct_priorities_is_not_quadratic(monkeypatch):
    # Makes each read of a priority count as a call.
    slot = Consumer.priority

    def read(consumer):
        return slot.__get__(consumer)

    monkeypatch.setattr(Consumer, "priority", property(read, slot.__set__))
    few, many = map(cost_of_acking_with_distinct_priorities, (100, 400))
    assert many < 6 * few
