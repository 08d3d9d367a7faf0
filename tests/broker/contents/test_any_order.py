"""Removing messages from arbitrary positions leaves the rest intact, in memory and in the log."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

import pytest

from minibroker import Properties

from ...support.invariants import check_invariants
from ..durable_state import assert_usage_counts
from ..restarts import RestartableBroker, persistent

if TYPE_CHECKING:
    from minibroker import Broker
    from minibroker.wire.fields import Table


def peek_bodies(broker: Broker, queue: str) -> list[str]:
    return [each.body.decode() for each in broker.contents.peek(queue, count=10_000).messages]


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("arguments", [{}, {"x-max-priority": 3}, {"x-queue-type": "quorum"}])
def test_removing_any_messages_keeps_the_rest_in_order(
    world: RestartableBroker, seed: int, arguments: Table
) -> None:
    random = Random(f"{seed} {arguments}")
    channel = world.channel()
    for name in ("from", "to"):
        channel.declare_queue(name, durable=True, arguments=arguments)
    published = 0
    for _ in range(6):
        broker, channel = world.broker, world.channel()
        for _ in range(random.randrange(200)):
            kept = persistent(priority=random.randrange(4))
            transient = Properties(priority=random.randrange(4))
            properties = kept if random.random() < 0.9 else transient
            channel.publish("", "from", b"%d" % published, properties)
            published += 1
        if random.random() < 0.7:
            broker.sync()
        for _ in range(random.randrange(4)):
            channel.get("from")
        channel.connection.close()  # requeues the unacked messages
        before = peek_bodies(broker, "from"), peek_bodies(broker, "to")
        numbers = [each.number for each in broker.contents.peek("from", count=10_000).messages]
        chosen = random.sample(numbers, min(len(numbers), random.randrange(40)))
        moved = broker.contents.move("from", "to", numbers=chosen)
        assert moved.count == len(chosen)
        after = peek_bodies(broker, "from"), peek_bodies(broker, "to")
        assert after[0] == [
            body for body, number in zip(before[0], numbers, strict=True) if number not in chosen
        ]
        assert sorted(after[0] + after[1]) == sorted(before[0] + before[1])
        check_invariants(broker)
        if random.random() < 0.2:
            world.compact()
    assert sorted(peek_bodies(world.broker, "from") + peek_bodies(world.broker, "to"), key=int) == [
        str(number) for number in range(published)
    ]
    world.broker.sync()
    assert_usage_counts(world.broker)
