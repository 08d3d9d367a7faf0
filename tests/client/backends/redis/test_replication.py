"""`wait_for_replicas`, and failovers between a master and its replica."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import pytest
import redis

from minibroker_client import Connection
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.backends.redis import master as master_module
from minibroker_client.remote.driver import DriverError
from minibroker_client.transport.base import Address

from ....support.servers.clusters.redis import ClusterNode, ManagedRedis, Sentinel
from ....support.waiting import wait_until
from ..drivers import bodies, declare, driver_factory, lease, put
from .conftest import limited_user
from .continuity import assert_continues, hold_messages


@pytest.fixture
def enter(third_party_server):
    with ExitStack() as stack:
        yield stack.enter_context


@pytest.fixture
def servers(enter, tmp_path):
    master = enter(ManagedRedis(tmp_path / "master"))
    replica = enter(ManagedRedis(tmp_path / "replica", f"replicaof {master.host} {master.port}"))
    replica.wait_for_sync()
    return master, replica


def drivers_for(server, scheme="redis", **options):
    address = Address(scheme, server.host, server.port, options=options)
    return driver_factory(address, RedisDriver)


def declared(driver, layout="stream"):
    declare(driver, arguments={"x-redis-layout": layout})
    return driver


def test_writes_succeed_only_if_the_replica_has_them(servers, enter, monkeypatch):
    master, replica = servers
    open_driver = enter(drivers_for(master, wait_for_replicas=1))
    driver = declared(open_driver())
    driver.topology.add("first", "")
    assert replica.admin.hexists("minibroker:facts", "first")
    put(driver, b"1", b"2")
    assert replica.admin.xlen("minibroker:{q}") == 2
    replica.pause()
    monkeypatch.setattr(master_module, "REPLICA_TIMEOUT_MS", 1)
    for write in (
        lambda: put(driver, b"3"),
        lambda: put(driver, b"4", b"5"),
        lambda: driver.topology.add("second", ""),
        open_driver().topology.version,  # a retried declaration finds the entry and writes nothing
        lambda: driver.topology.remove(["first"]),
    ):
        with pytest.raises(DriverError, match="0 replicas .* wait_for_replicas=1"):
            write()


def test_a_publish_fails_if_the_user_may_not_wait_for_replicas(open_driver, address):
    with limited_user(open_driver(), address, "~* -wait") as limited:
        driver = declared(limited(wait_for_replicas=1))
        with pytest.raises(DriverError, match="WAIT, which wait_for_replicas=1 requires"):
            put(driver, b"1")


@pytest.mark.parametrize("value", [-1, 0.5, "all"])
def test_an_invalid_replica_count_is_rejected(open_driver, value):
    with pytest.raises(ValueError, match="wait_for_replicas"):
        open_driver(wait_for_replicas=value)


def test_a_publish_that_overlaps_a_failover_needs_all_replicas(servers, enter):
    driver = declared(enter(drivers_for(servers[0], wait_for_replicas=1))())
    put(driver, b"before")
    node = driver._master.node
    watch = SimpleNamespace(master=None, wait_for_master=lambda: node, replicas=2, stop=bool)
    driver._master._sentinels = watch
    with pytest.raises(DriverError, match="replaced the master"):
        put(driver, b"during")


def test_clients_follow_a_switchover_after_the_urls_sentinel_has_died(servers, enter, tmp_path):
    old, new = servers
    monitor = f"sentinel monitor main {old.host} {old.port} 1"
    leader = enter(Sentinel(tmp_path / "leader", monitor, f"sentinel myid {'a' * 40}"))
    leader.admin.execute_command("SENTINEL", "DEBUG", "tilt-trigger", 60_000)  # tolerate stalls
    peer = f"sentinel known-sentinel main {leader.host} {leader.port} {'a' * 40}"
    seed = enter(Sentinel(tmp_path / "seed", monitor, peer))
    open_driver = enter(drivers_for(seed, "sentinel", lease=600))
    consumer = declared(open_driver())
    held = hold_messages(consumer)
    wait_until(lambda: new.admin.xlen("minibroker:{q}") == 2, "the acks")
    seed.kill()
    wait_until(leader.try_failover, "the failover to start")
    publisher = declared(open_driver(prefix="late"))
    put(publisher, b"held until the promotion")
    assert (old.admin.xlen("late:{q}"), new.admin.xlen("late:{q}")) == (0, 1)
    watch = consumer._master._sentinels
    wait_until(lambda: watch.master == (new.host, new.port), "the notification")
    leader.kill()
    old.kill()
    assert_continues(consumer, held)
    consumer.close()
    wait_until(lambda: not watch._watched, "the threads to exit")


@pytest.fixture
def shard(enter, tmp_path):
    """Return the master and the replica of a cluster with one shard."""
    master, replica = (enter(ClusterNode(tmp_path / name)) for name in "ab")
    master.cluster("ADDSLOTSRANGE", 0, 16383)
    replica.cluster("MEET", master.host, master.port, master.bus)
    name = master.cluster("MYID")
    wait_until(lambda: name in replica.cluster("NODES"), "the handshake")
    replica.cluster("REPLICATE", name)
    replica.wait_for_sync()
    wait_until(lambda: master.cluster("REPLICAS", name), "the gossip")
    wait_until(lambda: is_serving(master), "the cluster to form")
    return master, replica


def is_serving(node):
    with suppress(redis.ResponseError):
        return node.admin.set("serving", "")


def test_a_cluster_client_follows_a_failover_and_survives_the_urls_node(shard, enter):
    old, new = shard
    open_driver = enter(drivers_for(old, wait_for_replicas=1, lease=600))
    consumers = [declared(open_driver(prefix=each), each) for each in ("stream", "sorted")]
    held = [hold_messages(each) for each in consumers]
    single, batched, reader, blocked = (declared(open_driver()) for _ in range(4))
    waiting = enter(ThreadPoolExecutor()).submit(blocked.lease, [("q", 1)], 5)
    wait_until(lambda: waiting.done() or old.admin.info()["blocked_clients"], "the consumer")
    new.cluster("FAILOVER")
    old.wait_for_sync()
    put(single, b"1")
    put(batched, b"2", b"3")
    assert reader.topology.load() == {}
    assert bodies(waiting.result() + lease(blocked)) == [b"1", b"2", b"3"]
    for each in zip(consumers, held, strict=True):
        assert_continues(*each)
    old.kill()
    with Connection(old.url) as connection:
        connection.SimpleQueue("jobs").put("after")
    assert new.admin.xlen("{minibroker}:{jobs}") == 1
