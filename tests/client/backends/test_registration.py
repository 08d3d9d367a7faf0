"""A connection's records in the client registry, and how other clients use them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client import exceptions
from minibroker_client.backends.core import topology
from minibroker_client.backends.core.lifetime.registration import QUEUES_PER_RECORD
from minibroker_client.remote.driver import RegistryUnavailable

from .fake import FEATURES, FakeDriver


@pytest.fixture
def registry(clock, monkeypatch):
    monkeypatch.setattr(topology, "time", clock)
    registry = topology.LocalRegistry()
    monkeypatch.setattr(FakeDriver, "registry", registry, raising=False)
    return registry


def queues_after_a_publish(client):
    client.publish("mine")
    return set(client.backend.vhost.queues)


def test_an_exclusive_queue_stays_for_as_long_as_its_owner_renews(registry, open_client, clock):
    owner = open_client()
    owner.channel.call(QueueDeclare("mine", exclusive=True))
    lifetime = owner.backend.lifetime.registration.lifetime
    for _ in range(5):
        clock.seconds += lifetime / 2
        owner.backend.flush_and_renew()
        assert queues_after_a_publish(open_client()) == {"mine"}
    clock.seconds += lifetime
    assert queues_after_a_publish(open_client()) == set()
    with pytest.raises(exceptions.ConnectionForced, match="'mine' no longer exists"):
        owner.channel.call(QueueDeclare("other"))


def test_the_queue_of_an_owner_that_may_not_register_is_never_deleted(registry, open_client, clock):
    def forbid(*_):
        raise RegistryUnavailable("no permission")

    registry.register = forbid
    open_client().channel.call(QueueDeclare("mine", exclusive=True))
    clock.seconds += 1e6
    assert queues_after_a_publish(open_client()) == {"mine"}


@pytest.mark.integration
def test_consumers_of_many_queues_fit_the_size_limit_of_a_record(registry, open_client):
    worker = open_client()
    names = [f"q{number}" for number in range(2 * QUEUES_PER_RECORD + 1)]
    for name in names:
        worker.channel.call(QueueDeclare(name))
        worker.consume(name)
    assert max(map(len, registry.load().values())) <= 200
    for name in names:
        with pytest.raises(exceptions.PreconditionFailed, match="in use"):
            open_client().channel.call(QueueDelete(name, if_unused=True))
    worker.connection.close()
    assert registry.load() == {}


def test_restarting_a_consumer_in_a_loop_spares_an_expensive_registry(registry, open_client, clock):
    worker = open_client(replace(FEATURES, registry_lifetime=300))
    worker.channel.call(QueueDeclare("q"))
    register, writes = registry.register, []
    registry.register = lambda *arguments: writes.append(register(*arguments))
    for _ in range(20):
        worker.channel.cancel(worker.consume())
    assert len(writes) == 2
    clock.seconds += 30
    worker.backend.flush_and_renew()
    assert registry.load() == {}
