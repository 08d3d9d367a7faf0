"""The server that a driver writes to: finding it, following a failover, and waiting for replicas.

A failover only replaces the sockets. Leases and declarations are replicated like all other data,
and `topology_hash` detects a new master that lacks declarations.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Any

from ...remote.driver import DriverError
from ...transport.base import Address
from ..core.shared import tls_options
from .clients import PORT, check_writable, create_client, execute, server_properties
from .cluster import cluster_nodes, hash_tag, kombu_prefix_advice, slot_owner, with_hash_tag
from .commands import Command
from .discovery import KnownNodes, Node
from .errors import error_code, is_cross_slot, moved_to, rejects_all_writes
from .key_names import KeyNames, choose_names, cross_slot_advice, kombu_names, slot_probe
from .pool import SocketPool
from .sentinel import SentinelWatch

REPLICA_TIMEOUT_MS = 5000
"""Milliseconds to wait for replicas. It must be shorter than the socket timeout."""
MAX_REDIRECTS = 3
# A write that leaves no data. It starts with a removal, so that a full server accepts it.
_MARKER = "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[1], '') redis.call('DEL', KEYS[1])"


class Master:
    """The current master of a single server, a Sentinel group or a cluster slot. Thread-safe."""

    def __init__(self, redis: Any, address: Address, prefix: str, kombu_prefix: str | None) -> None:
        """Find the master. Raises `DriverError` on failure.

        `redis` is the redis-py module. `kombu_prefix` is the `global_keyprefix` of Kombu's lists,
        if the driver uses them.
        """
        self.redis = redis
        self.key_names = KeyNames(prefix)
        self._kombu_prefix = kombu_prefix
        self.is_cluster = False
        self.required_replicas = _replica_count(address.options.get("wait_for_replicas"))
        self._address = address
        self._known = KnownNodes((address.hostname or "localhost", address.port or PORT))
        self._sentinels: SentinelWatch | None = None
        tls_options(address)  # an unreadable file must not look like an unreachable server
        try:
            self.node = self._locate()
        except (redis.RedisError, OSError) as error:
            raise self.failure(error) from error
        if self.is_cluster and kombu_prefix is not None and not hash_tag(kombu_prefix):
            raise ValueError(kombu_prefix_advice(kombu_prefix))
        self.client = create_client(redis, self._address_of(self.node))
        """A redis-py client for use inside `call`."""
        self.pool = SocketPool(redis, self.client)

    @property
    def prefix(self) -> str:
        """The prefix of all keys. On a clustered server, it has a hash tag."""
        return self.key_names.prefix

    def _address_of(self, node: Node) -> Address:
        return replace(self._address, hostname=node[0], port=node[1])

    def _locate(self) -> Node:
        if self._address.transport != "sentinel":
            return self._known.query(self.redis, self._probe)
        sentinels = self._sentinels = SentinelWatch(self.redis, self._address)
        weakref.finalize(self, sentinels.stop)
        try:
            return self._probe(sentinels.wait_for_master())
        except BaseException:
            sentinels.stop()
            raise

    def _probe(self, node: Node) -> Node:
        """Check a server, and return it or the cluster node that it redirects to."""
        redis = self.redis
        address = replace(self._address_of(node), password_function=None)  # it was just called
        # A frozen server still accepts connections, so `connect_timeout` also covers a reply.
        with closing(create_client(redis, address, address.connect_timeout)) as client:
            probe = slot_probe(self.prefix, self._kombu_prefix is not None)
            hello, probed = execute(client, ("HELLO",), probe)
            server = server_properties(hello)
            self.is_cluster = server.get("mode") == "cluster"
            self.key_names = self._choose_names(client, probed)
            if self.is_cluster:
                owner = slot_owner(redis, client, f"{self.prefix}:version", node)
                self._remember(owner, cluster_nodes(redis, client, node))
                return owner
            if self._sentinels is None and node != self._known.seed:
                raise redis.ConnectionError("the server has left the cluster")
            if address.has_alternates or address.write_errors:
                check_writable(redis, client, f"{self.prefix}:facts", server.get("role"))
        return node

    def _choose_names(self, client: Any, probed: object) -> KeyNames:
        if self._kombu_prefix is not None:
            return kombu_names(self.prefix, probed)
        if self.is_cluster:
            return KeyNames.of(with_hash_tag(self.prefix))
        return choose_names(self.prefix, probed, partial(execute, client))

    def _remember(self, owner: Node, others: Sequence[Node] = ()) -> None:
        self._known.update([owner, *(others or self._known.all())])

    def close(self) -> None:
        """Close all sockets."""
        if self._sentinels is not None:
            self._sentinels.stop()
        self.pool.close()

    # -- Commands

    def call(self, function: Callable[..., Any], *arguments: Any, **kwargs: Any) -> Any:
        """Call a function that uses `client` or `pool`, and convert its errors to `DriverError`.

        The call is repeated if it raises MOVED, which means that the command was not executed.
        """
        if self._sentinels is not None and self._sentinels.master != self.node:
            self._move_to(self._sentinels.wait_for_master())
        redirects = 0
        while True:
            try:
                return function(*arguments, **kwargs)
            except (self.redis.RedisError, OSError) as error:
                moved = moved_to(error) if self.is_cluster else None
                if moved is None or redirects == MAX_REDIRECTS:
                    raise self.failure(error) from error
            redirects += 1
            self._move_to((moved[0] or self.node[0], moved[1]))
            self._remember(self.node)

    def _move_to(self, node: Node) -> None:
        self.pool.move_to(create_client(self.redis, self._address_of(node)))
        self.node = node

    def failure(self, error: Exception) -> DriverError:
        """Convert a redis-py error, and record whether the server rejects all writes."""
        # Reads also fail with LOADING and MASTERDOWN, and a reader may reconnect to a replica.
        if rejects_all_writes(error) and error_code(error) not in {"LOADING", "MASTERDOWN"}:
            self._address.write_errors.add(error_code(error))
        if not is_cross_slot(error):
            return DriverError(f"Redis: {error}")
        kombu = self._kombu_prefix
        advice = cross_slot_advice(self.prefix) if kombu is None else kombu_prefix_advice(kombu)
        return DriverError(f"Redis: CROSSSLOT: {advice} ({error})")

    # -- Replication

    def write(self, commands: Sequence[Command]) -> list[Any]:
        """Run commands inside `call`, and return their replies or errors once they are replicated.

        Raises:
            DriverError: Too few replicas have the writes, or a failover may discard them.
        """
        node, required = self.node, self.required_replicas
        if required:
            *replies, count = self.pool.execute([*commands, ("WAIT", required, REPLICA_TIMEOUT_MS)])
            if count != required:
                self._check_replica_count(count, commands, replies)
        else:
            replies = self.pool.execute(commands)
        sentinels = self._sentinels
        if sentinels is not None and sentinels.master != node:
            # A failover began meanwhile. The writes are safe only if every candidate has them.
            everyone = max(sentinels.replicas, 1)
            marker, count = self.pool.execute([self._marker(), ("WAIT", everyone, 1000)])
            if marker or not isinstance(count, int) or count < everyone or self.node != node:
                raise DriverError("Redis Sentinel replaced the master: the write may be lost")
        return replies

    def _check_replica_count(
        self, count: int | Exception, commands: Sequence[Command], replies: list[Any]
    ) -> None:
        option = f"wait_for_replicas={self.required_replicas}"
        if isinstance(count, Exception):
            pairs = zip(commands, replies, strict=True)
            writes = [reply for each, reply in pairs if each[0] not in {"MULTI", "SCRIPT"}]
            if all(isinstance(reply, Exception) for reply in writes):
                return  # a demoted master has rejected everything, and its errors say why
            raise DriverError(f"Redis: WAIT, which {option} requires, failed: {count}")
        if count < self.required_replicas:
            raise DriverError(
                f"Redis: {count} replicas acknowledged the master's data within "
                f"{REPLICA_TIMEOUT_MS / 1000:g} seconds, but {option}: a failover can lose the "
                "latest write. Check the replicas with INFO replication"
            )

    def wait_for_replicas(self) -> None:
        """Block until the required replicas have all data that the master has now."""
        if self.required_replicas:
            self.call(self._write_marker)

    def _write_marker(self) -> None:
        (error,) = self.write([self._marker()])
        if error:
            raise error

    def _marker(self) -> Command:
        # WAIT covers only its own socket's writes, but replicas receive all writes in order.
        return "EVAL", _MARKER, 1, f"{self.prefix}:marker"


def _replica_count(value: Any) -> int:
    if not str(value or 0).isdecimal():
        raise ValueError(f"wait_for_replicas must be a whole number of replicas, got {value!r}")
    return int(value or 0)
