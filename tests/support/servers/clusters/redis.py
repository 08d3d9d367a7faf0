"""A Redis master with two replicas, managed by Sentinel or as one shard of a Redis Cluster.

Failure detection is slow until a node is killed, so that a busy machine causes no failover.
"""

from contextlib import suppress
from typing import ClassVar

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ...ports import free_ports
from ...waiting import TIMEOUT, wait_until
from ..backends import RedisServer
from .base import SIZE, Cluster

SLOW_DETECTION_MS, FAST_DETECTION_MS = 60_000, 1000
LAST_SLOT = 16383


class ManagedRedis(RedisServer):
    """A server with the given lines in its configuration file, and an operator's client."""

    def __init__(self, directory, *settings):
        directory.mkdir(exist_ok=True)
        super().__init__(directory)
        if self.service:
            pytest.skip("a real service cannot be reconfigured")
        self.settings = list(settings)
        no_retries = Retry(NoBackoff(), 0)
        self.admin = redis.Redis(self.host, self.port, retry=no_retries, socket_timeout=TIMEOUT)

    def close(self):
        self.admin.close()
        super().close()

    def wait_for_sync(self):
        wait_until(lambda: self.admin.info().get("master_link_status") == "up", "replication")

    def _command(self):
        config = self.directory / "redis.conf"
        location = f"port {self.port}", f"bind {self.host}", f"dir {self.directory}"
        config.write_text("\n".join([*location, "repl-diskless-sync no", *self.settings]))
        return [self._program(), config]


class Sentinel(ManagedRedis):
    """A Sentinel whose settings monitor a master named `main`."""

    ready = "Sentinel ID is"

    def master(self):
        return self.admin.sentinel_masters()["main"]

    def replica_priorities(self):
        return {each["port"]: each["slave-priority"] for each in self.admin.sentinel_slaves("main")}

    def try_failover(self):
        with suppress(redis.ResponseError):  # it has not checked the replica yet
            return self.admin.execute_command("SENTINEL", "FAILOVER", "main")

    def _command(self):
        return [*super()._command(), "--sentinel"]


class SentinelGroup(Cluster):
    """Each node has a Sentinel, which is killed with it."""

    # Sentinel can promote either replica, so only a message that both have is always safe.
    options: ClassVar = {**Cluster.options, "master_name": "main", "wait_for_replicas": 2}

    def url(self, nodes):
        return ";".join(f"sentinel://{node.host}:{self._sentinels[node].port}" for node in nodes)

    def switch_to(self, node):
        if self._agreed_master() is not node:
            node.admin.config_set("replica-priority", 1)
            super().switch_to(node)

    def kill(self, node):
        """Kill a node, and after the election restart it as the second replica."""
        node.kill()
        self._sentinels.pop(node).kill()
        # Two candidates could split the vote. With an unreachable quorum, a Sentinel only votes.
        voter, _ = self._sentinels.values()
        voter.admin.execute_command("SENTINEL", "SET", "main", "quorum", SIZE)
        self._set_detection(FAST_DETECTION_MS)
        master = wait_until(
            lambda: (agreed := self._agreed_master()) is not node and agreed, "an election"
        )
        self._set_detection(SLOW_DETECTION_MS)
        node.settings = [f"replicaof {master.host} {master.port}"]
        node.start()

    def _form(self):
        [master] = self._start([ManagedRedis(self._new_directory())])
        address = f"{master.host} {master.port}"
        replicas = [ManagedRedis(self._new_directory(), f"replicaof {address}") for _ in range(2)]
        self.nodes = [master, *self._start(replicas)]
        for replica in replicas:
            replica.wait_for_sync()
        settings = f"sentinel monitor main {address} 2", "sentinel failover-timeout main 5000"
        self._sentinels = {node: Sentinel(self._new_directory(), *settings) for node in self.nodes}
        sentinels = self._start(list(self._sentinels.values()))
        self._set_detection(SLOW_DETECTION_MS)
        # By default, demoting a master takes 10 s, and a stall of 2 s suspends a Sentinel for 30 s.
        periods = "info-period", 500, "publish-period", 300, "tilt-trigger", SLOW_DETECTION_MS
        for sentinel in sentinels:
            sentinel.admin.execute_command("SENTINEL", "DEBUG", *periods)
        wait_until(self._agreed_master, "the Sentinels to discover all servers")

    def _try_switch(self, node):
        sentinel = self._sentinels[node]
        if self._agreed_master() is node:
            return True
        # A node that is being promoted stays in the list of replicas until the failover ends.
        is_idle = "failover-state" not in sentinel.master()
        if is_idle and sentinel.replica_priorities().get(node.port) == 1:
            sentinel.try_failover()
        return False

    def _agreed_master(self):
        """Return the master if all Sentinels report it, its replicas and each other."""
        fields = "port", "num-slaves", "num-other-sentinels"
        views = {tuple(map(each.master().get, fields)) for each in self._sentinels.values()}
        return next((node for node in self.nodes if views == {(node.port, 2, 2)}), None)

    def _set_detection(self, milliseconds):
        setting = "down-after-milliseconds", milliseconds
        for sentinel in self._sentinels.values():
            sentinel.admin.execute_command("SENTINEL", "SET", "main", *setting)


class ClusterNode(ManagedRedis):
    def __init__(self, directory):
        (self.bus,) = free_ports(1)
        super().__init__(directory, "cluster-enabled yes", f"cluster-port {self.bus}")
        self.settings += ["cluster-allow-replica-migration no", "cluster-replica-validity-factor 0"]
        # `CLUSTER SLOTS` omits a replica until it has received data.
        self.settings += ["repl-ping-replica-period 1"]

    def cluster(self, *arguments):
        return self.admin.execute_command("CLUSTER", *arguments)

    def shard_ports(self):
        """Return the ports of the first shard's master and replicas, if the cluster is up."""
        if "cluster_state:ok" not in str(self.cluster("INFO")):
            return []
        return [port for _, port, *_ in min(self.cluster("SLOTS"))[2:]]


class RedisCluster(Cluster):
    """One shard with all queues, and the two further masters that an election requires."""

    options: ClassVar = {**Cluster.options, "wait_for_replicas": 1}

    def url(self, nodes):
        return nodes[0].url  # the client must discover the other nodes

    def kill(self, node):
        for server in self._servers:
            server.admin.config_set("cluster-node-timeout", 2 * FAST_DETECTION_MS)
        node.kill()

    def _form(self):
        servers = self._start([ClusterNode(self._new_directory()) for _ in range(SIZE + 2)])
        self._servers, self.nodes = servers, servers[:SIZE]
        master, *replicas = self.nodes
        master.cluster("ADDSLOTSRANGE", 0, LAST_SLOT - 2)
        for number, voter in enumerate(servers[SIZE:]):
            voter.cluster("ADDSLOTS", LAST_SLOT - number)
        for epoch, server in enumerate(servers, 1):
            server.cluster("SET-CONFIG-EPOCH", epoch)
            server.cluster("MEET", master.host, master.port, master.bus)
        wait_until(lambda: all(each.shard_ports() for each in servers), "the cluster to form")
        for replica in replicas:
            replica.cluster("REPLICATE", master.cluster("MYID"))
        wait_until(lambda: self._all_follow(master), "the replicas")

    def switch_to(self, node):
        super().switch_to(node)
        wait_until(lambda: self._all_follow(node), "all servers to report the switch")

    def _try_switch(self, node):
        if node.shard_ports()[:1] == [node.port]:
            return True
        node.cluster("FAILOVER")
        with suppress(AssertionError):  # Redis abandons a manual failover after 5 seconds
            wait_until(lambda: node.shard_ports()[:1] == [node.port], timeout=6)
        return False

    def _all_follow(self, master):
        views = [server.shard_ports() for server in self._servers]
        return all(len(ports) == SIZE and ports[0] == master.port for ports in views)
