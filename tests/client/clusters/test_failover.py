"""Leader changes in real clusters. docs/design/backends.md describes the method."""

import os
from contextlib import contextmanager, nullcontext
from random import Random

import pytest

from minibroker_client import JobClient, Worker

from ...support.servers.clusters.mongodb import MongoReplicaSet
from ...support.servers.clusters.nats import NatsCluster
from ...support.servers.clusters.rabbitmq import RabbitMQCluster
from ...support.servers.clusters.redis import RedisCluster, SentinelGroup
from ...support.waiting import TIMEOUT
from .load import Load

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("collect_leaked_sockets")]

SEED = int(os.environ.get("MINIBROKER_FAILOVER_SEED", "1"))


@pytest.fixture(params=[RabbitMQCluster, SentinelGroup, RedisCluster, NatsCluster, MongoReplicaSet])
def cluster(request, tmp_path):
    with request.param(tmp_path) as cluster:
        yield cluster


@contextmanager
def calls_before_and_after(cluster, victim, survivor):
    """Check an RPC client whose reply queue is on the RabbitMQ node that the block kills."""
    worker = Worker(survivor.url)
    worker.handler("double")(lambda number: 2 * number)
    with worker, JobClient(cluster.url([victim, survivor])) as rpc:
        assert rpc.call("double", 1, timeout=TIMEOUT) == 2
        yield
        assert rpc.call("double", 2, timeout=TIMEOUT) == 4


@pytest.mark.sample("SentinelGroup")
def test_confirmed_messages_survive_a_planned_switch_and_a_killed_leader(cluster):
    random = Random(SEED)
    first, *followers = cluster.nodes
    victim, bystander = random.sample(followers, 2)
    # One publisher and one consumer lose their own node, and the other two lose only the leader.
    orders = [victim, first, bystander], [bystander, first, victim]
    urls = random.sample([cluster.url(order) for order in orders], 2)
    with Load(cluster, ["blocking", "asyncio", "backlog"], SEED) as load:
        cluster.switch_to(first)
        load.start_publisher("blocking", urls[0])
        load.start_publisher("asyncio", urls[1])
        load.start_consumer("blocking", urls[1], queue="blocking")
        load.start_consumer("asyncio", urls[0], queue="asyncio")
        load.advance(random.randint(20, 40))
        cluster.switch_to(victim)
        load.advance(random.randint(20, 40))
        is_rabbitmq = isinstance(cluster, RabbitMQCluster)
        with calls_before_and_after(cluster, victim, bystander) if is_rabbitmq else nullcontext():
            cluster.kill(victim)
            load.advance(random.randint(20, 40))
        confirmed = load.stop_publishers()
        # A running consumer can receive a message just before the cluster loses it.
        load.start_consumer("blocking", cluster.url([first, bystander]), queue="backlog")
        load.wait_for_delivery(confirmed)
    duplicates = {queue: ids.total() - len(ids) for queue, ids in load.received.items()}
    print(f"seed {SEED}: {len(confirmed)} confirmed, none lost, duplicates: {duplicates}")  # noqa: T201 -- for -s
