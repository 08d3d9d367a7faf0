"""Priority emulation on backends without native priorities."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete, QueuePurge
from minibroker_client import exceptions
from minibroker_client.remote.topology import entity_key

from .drivers import outgoing
from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeSide

    Opened = Callable[..., FakeSide]

JOBS = QueueDeclare("jobs", arguments={"x-max-priority": 2})
LEVELS = ("jobs", "jobs.p1", "jobs.p2")


@pytest.fixture
def side(opened: Opened) -> FakeSide:
    """Return a client of a backend without priorities, with the queues `jobs` and `plain`."""
    side = opened(replace(FEATURES, priority=False))
    side.channel.call(JOBS)
    side.channel.call(QueueDeclare("plain"))
    return side


def publish(side: FakeSide, *priorities: int | None, queue: str = "jobs") -> None:
    """Publish one message per priority, with the priority as its body."""
    for priority in priorities:
        properties = side.channel.properties({"priority": priority})
        side.channel.publish("", queue, str(priority).encode(), properties)


def test_a_backend_with_native_priorities_gets_no_levels(opened: Opened) -> None:
    side = opened()
    side.channel.call(JOBS)
    publish(side, 2)
    assert side.driver.taken("declare", "put") == [("declare", "jobs"), ("put", ("jobs", b"2"))]


def test_the_highest_level_comes_first_and_higher_priorities_are_capped(
    side: FakeSide, system: FakeBackend
) -> None:
    publish(side, 0, 1, 2, 200, None)
    assert [system.bodies(name) for name in LEVELS] == [[b"0", b"None"], [b"1"], [b"2", b"200"]]
    side.consume("jobs")
    assert side.drain_all() == [b"2", b"200", b"1", b"0", b"None"]


def test_foreign_messages_in_the_base_queue_have_the_lowest_level(side: FakeSide) -> None:
    side.driver.put([outgoing(b"foreign", "jobs")])
    publish(side, 1)
    side.consume("jobs")
    assert side.drain_all() == [b"1", b"foreign"]


def test_leases_are_settled_in_their_levels(
    side: FakeSide, system: FakeBackend, clock: Clock
) -> None:
    publish(side, 0, 1, 2)
    publish(side, 7, queue="plain")
    for queue in ("plain", "jobs", "jobs", "jobs"):
        side.channel.get(queue)
    side.channel.ack(2, multiple=True)
    side.channel.nack(3)
    clock.seconds += side.driver.lease_seconds / 2
    side.remote.renew()
    assert side.driver.taken("renew") == [("renew", b"0")]
    side.channel.ack(4)
    assert [len(system.queues[name]) for name in (*LEVELS, "plain")] == [0, 1, 0, 0]
    assert system.bodies("jobs.p1") == [b"1"]


def test_a_lost_lease_is_reported_with_the_right_delivery_tag(
    side: FakeSide, system: FakeBackend, clock: Clock
) -> None:
    publish(side, 0, 1)
    side.consume("jobs")
    side.drain_all()
    system.queues["jobs.p1"].clear()
    clock.seconds += side.driver.lease_seconds / 2
    side.remote.renew()
    side.channel.ack(2)
    with pytest.raises(exceptions.LeaseLost, match="delivery 1"):
        side.channel.ack(1)


def test_size_purge_and_delete_cover_all_levels(side: FakeSide) -> None:
    publish(side, 0, 1, 2)
    assert side.channel.call(JOBS).message_count == 3
    assert side.channel.call(QueuePurge("jobs")).message_count == 3
    side.channel.call(QueueDelete("jobs"))
    assert side.driver.taken("delete") == [("delete", name) for name in LEVELS]
    side.channel.call(QueueDeclare("jobs"))
    assert side.driver.taken("declare") == [("declare", "jobs")]


def test_a_queue_recreated_with_levels_by_another_client_gets_a_message_once(
    side: FakeSide, opened: Opened
) -> None:
    other = opened(side.driver.features)
    other.channel.call(QueueDelete("plain"))
    other.channel.call(QueueDeclare("plain", arguments=JOBS.arguments))
    publish(side, 2, queue="plain")
    other.consume("plain")
    assert other.drain_all() == [b"2"]


@pytest.mark.parametrize(
    ("there", "wanted"),
    [(JOBS, QueueDeclare("jobs.p2")), (QueueDeclare("jobs.p2"), JOBS)],
)
def test_a_queue_cannot_have_the_name_of_another_queues_level(
    opened: Opened, there: QueueDeclare, wanted: QueueDeclare
) -> None:
    one, other = (opened(replace(FEATURES, priority=False)) for _ in range(2))
    one.channel.call(there)
    one.channel.call(QueueDeclare("jobs.p3"))
    with pytest.raises(exceptions.NotSupported, match="'jobs.p2' would be .* level of 'jobs'"):
        other.channel.call(wanted)
    assert other.driver.taken("declare") == []


def test_existing_queues_with_colliding_names_can_be_declared_and_read(side: FakeSide) -> None:
    side.driver.topology.add(entity_key("q", "jobs.p1"), "{}")
    publish(side, 1)
    assert side.channel.call(QueueDeclare("jobs.p1")).message_count == 1
    assert side.channel.call(JOBS).message_count == 1
