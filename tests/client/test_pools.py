"""Generic resource pools, connection and channel pools, and the process-wide pools."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from minibroker import Broker
from minibroker_client import Connection, Exchange, Queue, connections, pools, producers
from minibroker_client.connection import ConnectionPool, maybe_channel
from minibroker_client.exceptions import (
    ChannelLimitExceeded,
    ConnectionLimitExceeded,
    LimitExceeded,
)
from minibroker_client.resource import Resource


@pytest.fixture(autouse=True)
def _reset_pools() -> Iterator[None]:
    pools.reset()
    yield
    pools.reset()
    pools.set_limit(10)


@pytest.mark.semantics(131)
def test_connections_to_the_same_broker_share_a_pool(broker: Broker) -> None:
    one, two, other = Connection(broker), Connection(broker), Connection("memory://other")
    assert connections[one] is connections[two]
    assert connections[one] is not connections[other]
    assert connections[one].limit == 10
    assert (one in connections, len(connections)) == (True, 2)


def test_a_group_lists_its_pools_like_a_dict(broker: Broker) -> None:
    pool = connections[Connection(broker)]
    [key] = connections
    assert list(connections.items()) == [(key, pool)]
    assert (list(connections.keys()), connections.values()) == ([key], [pool])
    assert dict(connections) == connections.copy() == {key: pool}
    assert connections[key] is connections.get(key) is connections.get(Connection(broker)) is pool
    assert key in connections


def test_pools_can_be_stored_and_removed_while_iterating(broker: Broker) -> None:
    one, other = Connection(broker), Connection("memory://other")
    connections[one] = pool = one.Pool(1)
    assert connections[one] is connections.setdefault(one, one.Pool(2)) is pool
    assert connections.pop(one) is pool
    assert connections.setdefault(one, pool) is pool
    connections.update({other: other.Pool(1)})
    for key, each in connections.items():
        assert connections[key] is each
        del connections[key]
    assert not connections


def test_only_indexing_with_a_connection_creates_a_pool(broker: Broker) -> None:
    connection = Connection(broker)
    assert connections.get(connection) is connections.pop(connection, None) is None
    assert "text" not in connections
    for remove in (connections.pop, connections.__delitem__):
        with pytest.raises(KeyError):
            remove(connection)
    with pytest.raises(KeyError):
        _ = connections[connection.identity()]
    assert not connections


def test_groups_are_compared_by_identity() -> None:
    assert len({pools.Connections(), pools.Connections()}) == 2
    assert pools.Connections() != pools.Connections()


def test_releasing_a_producer_releases_its_connection(broker: Broker) -> None:
    with Connection(broker) as connection:
        queue = Queue("q", Exchange("e"), "k")
        pool = producers[connection]
        with pool.acquire(block=True) as producer:
            producer.publish({"a": 1}, exchange=queue.exchange, routing_key="k", declare=[queue])
            used = producer.connection
        assert producer.connection is None
        message = queue(connection).get()
        assert message is not None
        assert message.payload == {"a": 1}
        with pool.acquire() as again:
            assert again is producer
            assert again.connection is used


def test_an_error_in_a_with_block_discards_the_connection(broker: Broker) -> None:
    pool = producers[Connection(broker)]
    producer = pool.acquire()
    producer.publish(b"x", mandatory=False)
    used = producer.connection
    with pytest.raises(KeyError), producer:
        raise KeyError
    assert used is not None
    assert not used.connected
    with pool.acquire() as producer:
        assert producer.connection is not used


def test_releasing_a_producer_without_a_pool_does_nothing() -> None:
    producer = pools.PooledProducer(None)
    producer.release()
    producer.close()


def test_closing_a_producer_pool_releases_its_connections(broker: Broker) -> None:
    connection = Connection(broker)
    producer = producers[connection].acquire()
    producer.publish(b"x", mandatory=False)
    used = producer.connection
    assert used is not None
    producers[connection].force_close_all()
    assert used.connected
    assert connections[connection].acquire() is used


def test_a_producer_that_cannot_be_prepared_releases_its_connection(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("broken")

    connection = Connection(broker)
    pools.set_limit(1)
    monkeypatch.setattr(pools.PooledProducer, "revive", fail)
    with pytest.raises(OSError, match="broken"):
        producers[connection].acquire()
    connections[connection].acquire()


@pytest.mark.semantics(131)
def test_set_limit_applies_to_all_pools(broker: Broker) -> None:
    connection = Connection(broker)
    pool = producers[connection]
    assert pools.set_limit(1) == pools.get_limit() == 1
    assert pools.set_limit(1) == 1
    assert (pool.limit, connections[connection].limit) == (1, 1)
    pool.acquire()
    with pytest.raises(LimitExceeded):
        pool.acquire()
    assert pools.set_limit(None) == 0


def test_reset_closes_and_forgets_all_pools(broker: Broker) -> None:
    connection = Connection(broker)
    used = connections[connection].acquire().connect()
    pools.reset()
    assert not used.connected
    assert (len(connections), len(producers)) == (0, 0)


def test_a_custom_group_has_its_own_limit(broker: Broker) -> None:
    class Own(pools.PoolGroup[ConnectionPool]):
        def create(self, connection: Connection, limit: int | None) -> ConnectionPool:
            return connection.Pool(limit)

    group = pools.register_group(Own(limit=3))
    assert group[Connection(broker)].limit == 3
    pools._groups.remove(group)
    with pytest.raises(NotImplementedError, match="PoolGroup must implement create"):
        _ = pools.PoolGroup[ConnectionPool]()[Connection(broker)]


def test_connections_are_acquired_and_released(connection: Connection) -> None:
    with connection.Pool(limit=1) as pool:
        with pool.acquire() as one:
            assert one is not connection
            assert not one.connected
            Queue("q")(one).declare()
            with pytest.raises(ConnectionLimitExceeded):
                pool.acquire()
        assert one.connected
        two = pool.acquire()
        assert two is one
        two.close()
        assert two.connected
    assert not one.connected


def test_a_connection_is_not_reused_after_an_exception(
    connection: Connection,
) -> None:
    with connection.Pool(limit=1) as pool:
        one = pool.acquire().connect()
        with pytest.raises(KeyError), one:
            raise KeyError
        assert not one.connected
        assert pool.acquire() is not one


def test_acquire_channel_yields_a_connection_and_its_channel(connection: Connection) -> None:
    with connection.Pool(limit=1) as pool:
        with pool.acquire_channel(block=True) as (one, channel):
            assert channel is one.default_channel
        assert pool.acquire() is one


def test_channels_are_acquired_and_released(connection: Connection) -> None:
    pool = connection.ChannelPool(limit=1)
    channel = pool.acquire()
    with pytest.raises(ChannelLimitExceeded):
        pool.acquire()
    channel.release()
    assert not channel.closed
    assert pool.acquire() is channel
    pool.force_close_all()
    assert channel.closed


def test_a_channel_that_was_closed_is_replaced(connection: Connection) -> None:
    pool = connection.ChannelPool(limit=1)
    channel = pool.acquire()
    channel.close()
    channel.release()
    again = pool.acquire()
    assert again is not channel
    assert not again.closed


class FakeResource:
    closed = False

    def close(self) -> None:
        self.closed = True


class FakePool(Resource[FakeResource]):
    created = 0
    broken = False

    def new(self) -> FakeResource:
        self.created += 1
        return FakeResource()

    def prepare(self, resource: FakeResource) -> FakeResource:
        if self.broken:
            raise OSError("broken")
        return resource


def test_the_most_recently_released_resource_is_reused_first() -> None:
    pool = FakePool(limit=2)
    one, two = pool.acquire(), pool.acquire()
    pool.release(one)
    pool.release(two)
    assert pool.acquire() is two
    assert pool.acquire() is one
    assert pool.created == 2


def test_an_unlimited_pool_creates_and_closes_resources_on_demand() -> None:
    for limit in (None, 0):
        pool = FakePool(limit)
        one, two = pool.acquire(), pool.acquire()
        pool.release(one)
        assert one.closed
        assert not two.closed
        assert pool.limit == limit


def test_an_exhausted_pool_raises() -> None:
    pool = FakePool(limit=1)
    pool.acquire()
    with pytest.raises(LimitExceeded, match="1"):
        pool.acquire()
    with pytest.raises(LimitExceeded):
        pool.acquire(block=True, timeout=0.001)


def test_a_blocking_acquire_waits_for_a_release() -> None:
    pool = FakePool(limit=1)
    one = pool.acquire()
    got: list[FakeResource] = []
    waiter = threading.Thread(target=lambda: got.append(pool.acquire(block=True)))
    waiter.start()
    pool.release(one)
    waiter.join(10)
    assert got == [one]


def test_releasing_twice_does_nothing() -> None:
    pool = FakePool(limit=2)
    one = pool.acquire()
    pool.release(one)
    pool.release(one)
    assert pool.acquire() is not pool.acquire()


def test_a_resource_that_cannot_be_prepared_frees_its_slot() -> None:
    pool = FakePool(limit=1)
    pool.broken = True
    for _ in range(2):
        with pytest.raises(OSError, match="broken"):
            pool.acquire()
    pool.broken = False
    assert not pool.acquire().closed


def test_a_defective_resource_is_replaced() -> None:
    pool = FakePool(limit=1)
    one = pool.acquire()
    pool.replace(one)
    assert one.closed
    pool.release(one)
    assert pool.acquire() is not one


def test_closing_a_pool_closes_all() -> None:
    with FakePool(limit=2) as pool:
        one, two = pool.acquire(), pool.acquire()
        pool.release(two)
    assert (one.closed, two.closed) == (True, True)
    with pytest.raises(RuntimeError, match="closed pool"):
        pool.acquire()
    pool.force_close_all()
    pool.release(one)


def test_closing_all_can_leave_the_pool_open() -> None:
    pool = FakePool(limit=1)
    one = pool.acquire()
    pool.force_close_all(close_pool=False)
    assert one.closed
    assert not pool.acquire().closed


def test_a_pool_can_grow() -> None:
    pool = FakePool(limit=1)
    pool.acquire()
    pool.limit = 2
    pool.acquire()
    assert pool.limit == 2


def test_shrinking_closes_the_free_ones_over_the_limit() -> None:
    pool = FakePool(limit=3)
    things = [pool.acquire() for _ in range(3)]
    for thing in things:
        pool.release(thing)
    pool.resize(1)
    assert [thing.closed for thing in things] == [True, True, False]


def test_a_pool_in_use_shrinks_only_with_force_or_ignore_errors() -> None:
    pool = FakePool(limit=3)
    one = pool.acquire()
    with pytest.raises(RuntimeError, match="from 3 to 2"):
        pool.resize(2)
    pool.resize(2, ignore_errors=True)
    assert (pool.limit, one.closed) == (2, False)
    pool.resize(1, force=True)
    assert (pool.limit, one.closed) == (1, True)
    two = pool.acquire()
    pool.resize(5, reset=True)
    assert two.closed


def test_a_resource_released_over_the_limit_is_closed() -> None:
    pool = FakePool(limit=2)
    one, two = pool.acquire(), pool.acquire()
    pool.resize(1, ignore_errors=True)
    pool.release(one)
    pool.release(two)
    assert (one.closed, two.closed) == (True, False)


@pytest.mark.parametrize("limit", [True, -1, "3"])
def test_a_limit_is_a_number(limit: object) -> None:
    with pytest.raises(TypeError, match="pool limit"):
        FakePool(limit)


def test_new_must_be_implemented() -> None:
    pool = Resource[FakeResource](limit=1)
    with pytest.raises(NotImplementedError, match="Resource must implement new"):
        pool.acquire()
    assert pool.prepare(FakeResource()) is not None


@pytest.mark.parametrize("kind", ["Pool", "ChannelPool"])
def test_a_consumer_error_during_release_frees_the_pool_slot(
    connection: Connection, kind: str
) -> None:
    pool = getattr(connection, kind)(limit=1)
    taken = pool.acquire()
    channel = maybe_channel(taken)
    channel.declare_queue("q")
    channel.publish("", "q", b"x")
    channel.consume("q", lambda _: 1 / 0, no_ack=True)
    with pytest.raises(ZeroDivisionError):
        taken.release()
    assert pool.acquire() is not taken
