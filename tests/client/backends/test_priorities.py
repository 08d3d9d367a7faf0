"""Priority emulation on backends without native priorities."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete, QueuePurge
from minibroker_client import exceptions
from minibroker_client.backends.core.topology import entity_key

from .drivers import outgoing
from .fake import FEATURES

if TYPE_CHECKING:
    from collections.abc import Callable

    from .fake import Clock, FakeBackend, FakeClient

    OpenClient = Callable[..., FakeClient]

JOBS = QueueDeclare("jobs", arguments={"x-max-priority": 2})
LEVELS = ("jobs", "jobs.p1", "jobs.p2")


@pytest.fixture
def client(open_client: OpenClient) -> FakeClient:
    """Return a client of a backend without priorities, with the queues `jobs` and `plain`."""
    client = open_client(replace(FEATURES, priority=False))
    client.channel.call(JOBS)
    client.channel.call(QueueDeclare("plain"))
    return client


def publish(client: FakeClient, *priorities: int | None, queue: str = "jobs") -> None:
    """Publish one message per priority, with the priority as its body."""
    for priority in priorities:
        properties = client.channel.properties({"priority": priority})
        client.channel.publish("", queue, str(priority).encode(), properties)


def test_a_backend_with_native_priorities_gets_no_levels(open_client: OpenClient) -> None:
    client = open_client()
    client.channel.call(JOBS)
    publish(client, 2)
    assert client.driver.pop_calls("declare", "put") == [
        ("declare", "jobs"),
        ("put", ("jobs", b"2")),
    ]


def test_the_highest_level_comes_first_and_higher_priorities_are_capped(
    client: FakeClient, backend: FakeBackend
) -> None:
    publish(client, 0, 1, 2, 200, None)
    assert [backend.bodies(name) for name in LEVELS] == [[b"0", b"None"], [b"1"], [b"2", b"200"]]
    client.consume("jobs")
    assert client.drain_all() == [b"2", b"200", b"1", b"0", b"None"]


def test_foreign_messages_in_the_base_queue_have_the_lowest_level(client: FakeClient) -> None:
    client.driver.put([outgoing(b"foreign", "jobs")])
    publish(client, 1)
    client.consume("jobs")
    assert client.drain_all() == [b"1", b"foreign"]


def test_leases_are_settled_in_their_levels(
    client: FakeClient, backend: FakeBackend, clock: Clock
) -> None:
    publish(client, 0, 1, 2)
    publish(client, 7, queue="plain")
    for queue in ("plain", "jobs", "jobs", "jobs"):
        client.channel.get(queue)
    client.channel.ack(2, multiple=True)
    client.channel.nack(3)
    clock.seconds += client.driver.lease_seconds / 2
    client.backend.leases.renew()
    assert client.driver.pop_calls("renew") == [("renew", b"0")]
    client.channel.ack(4)
    assert [len(backend.queues[name]) for name in (*LEVELS, "plain")] == [0, 1, 0, 0]
    assert backend.bodies("jobs.p1") == [b"1"]


def test_a_lost_lease_is_reported_with_the_right_delivery_tag(
    client: FakeClient, backend: FakeBackend, clock: Clock
) -> None:
    publish(client, 0, 1)
    client.consume("jobs")
    client.drain_all()
    backend.queues["jobs.p1"].clear()
    clock.seconds += client.driver.lease_seconds / 2
    client.backend.leases.renew()
    client.channel.ack(2)
    with pytest.raises(exceptions.LeaseLost, match="delivery 1"):
        client.channel.ack(1)


def test_size_purge_and_delete_cover_all_levels(client: FakeClient) -> None:
    publish(client, 0, 1, 2)
    assert client.channel.call(JOBS).message_count == 3
    assert client.channel.call(QueuePurge("jobs")).message_count == 3
    client.channel.call(QueueDelete("jobs"))
    assert client.driver.pop_calls("delete") == [("delete", name) for name in LEVELS]
    client.channel.call(QueueDeclare("jobs"))
    assert client.driver.pop_calls("declare") == [("declare", "jobs")]


def test_a_queue_recreated_with_levels_by_another_client_gets_a_message_once(
    client: FakeClient, open_client: OpenClient
) -> None:
    other = open_client(client.driver.features)
    other.channel.call(QueueDelete("plain"))
    other.channel.call(QueueDeclare("plain", arguments=JOBS.arguments))
    publish(client, 2, queue="plain")
    other.consume("plain")
    assert other.drain_all() == [b"2"]


@pytest.mark.parametrize(
    ("there", "wanted"),
    [(JOBS, QueueDeclare("jobs.p2")), (QueueDeclare("jobs.p2"), JOBS)],
)
def test_a_queue_cannot_have_the_name_of_another_queues_level(
    open_client: OpenClient, there: QueueDeclare, wanted: QueueDeclare
) -> None:
    one, other = (open_client(replace(FEATURES, priority=False)) for _ in range(2))
    one.channel.call(there)
    one.channel.call(QueueDeclare("jobs.p3"))
    with pytest.raises(exceptions.NotSupported, match="'jobs.p2' would be .* level of 'jobs'"):
        other.channel.call(wanted)
    assert other.driver.pop_calls("declare") == []


def test_existing_queues_with_colliding_names_can_be_declared_and_read(client: FakeClient) -> None:
    client.driver.topology.add(entity_key("q", "jobs.p1"), "{}")
    publish(client, 1)
    assert client.channel.call(QueueDeclare("jobs.p1")).message_count == 1
    assert client.channel.call(JOBS).message_count == 1
