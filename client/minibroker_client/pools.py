"""Process-wide pools of connections and producers, one for each set of connection settings.

`connections[connection]` and `producers[connection]` return the pools for the broker, user and
options of `connection`. Each pool holds at most 10 resources unless `set_limit` changes that. All
pools are thread-safe.
"""

from __future__ import annotations

import threading
from collections.abc import ItemsView, Iterator, MutableMapping
from typing import Any, TypeVar, cast

from minibroker.common.interrupts import uninterruptible_if_embedded

from .connection import Connection, ConnectionPool
from .producer import Producer
from .resource import Resource

__all__ = [
    "Connections",
    "PoolGroup",
    "ProducerPool",
    "Producers",
    "connections",
    "get_limit",
    "producers",
    "register_group",
    "reset",
    "set_limit",
    "use_global_limit",
]

PoolT = TypeVar("PoolT", bound=Resource[Any])
type PoolKey = Connection | tuple[object, ...]

use_global_limit = -1
"""A `PoolGroup` limit that means "use the value from `set_limit`"."""


class PooledProducer(Producer):
    """A producer that returns to its pool when it is released."""

    pool: ProducerPool | None = None

    @property
    def _is_embedded(self) -> bool:
        return self.pool is not None and self.pool._is_embedded

    @uninterruptible_if_embedded
    def release(self) -> None:
        """Return the producer and its connection to their pools."""
        if self.pool is not None:
            self.pool.release(self)

    close = release


class ProducerPool(Resource[PooledProducer]):
    """A pool of producers, each of which holds a pooled connection while it is in use.

    Args:
        connections: The pool that provides the connections.
        limit: The maximum number of producers. `None` or 0 means no limit.
    """

    def __init__(self, connections: ConnectionPool, limit: int | None = None) -> None:
        super().__init__(limit)
        self.connections = connections

    @property
    def _is_embedded(self) -> bool:
        return self.connections._is_embedded

    def new(self) -> PooledProducer:
        """Create and return a producer that has no connection yet."""
        producer = PooledProducer(None)
        producer.pool = self
        return producer

    def prepare(self, resource: PooledProducer) -> PooledProducer:
        """Give a producer a pooled connection, blocking until one is available.

        Args:
            resource: The producer that is being acquired.

        Returns:
            The same producer.
        """
        connection = self.connections.acquire(block=True)
        try:
            resource.revive(connection)
        except BaseException:
            connection.release()
            raise
        return resource

    @uninterruptible_if_embedded
    def release(self, resource: PooledProducer) -> None:
        """Return a producer to the pool, once its messages are confirmed.

        Args:
            resource: The producer. It is ignored if it was already released or replaced.
        """
        try:
            if resource in self._used:
                self.release_resource(resource)  # it waits, so the pool's lock must not be held
        finally:
            super().release(resource)

    def release_resource(self, resource: PooledProducer) -> None:
        """Detach a producer from its connection and return the connection to its pool.

        Args:
            resource: The producer that is being released.
        """
        connection = resource.__connection__
        resource.unbind()
        if connection is not None:
            connection.release()

    def close_resource(self, resource: PooledProducer) -> None:
        """Release the connection of a producer that is being discarded.

        Args:
            resource: The producer.
        """
        self.release_resource(resource)


class PoolGroup(MutableMapping[PoolKey, PoolT]):
    """A mapping from connection settings to pools. `group[connection]` creates a missing pool.

    Iteration yields the `Connection.identity()` of each pool's settings, and every method accepts
    either such a key or a connection. The group may be changed during iteration. Removing a pool
    does not close it.

    Args:
        limit: The size limit of each pool. `use_global_limit` follows `set_limit`, and `None` means
            no limit.
    """

    def __init__(self, limit: int | None = None) -> None:
        self.limit = limit
        self._pools: dict[PoolKey, PoolT] = {}
        self._lock = threading.RLock()

    def create(self, connection: Connection, limit: int | None) -> PoolT:
        """Create the pool for a connection's settings. Subclasses must implement this method.

        Args:
            connection: The connection whose settings the pool uses.
            limit: The size limit of the pool.

        Returns:
            The new pool.
        """
        raise NotImplementedError(f"{type(self).__name__} must implement create(connection, limit)")

    def __getitem__(self, connection: PoolKey) -> PoolT:
        if isinstance(connection, tuple):
            return self._pools[connection]
        key = connection.identity()
        with self._lock:
            pool = self._pools.get(key)
            if pool is None:
                limit = get_limit() if self.limit == use_global_limit else self.limit
                pool = self._pools[key] = self.create(connection, limit)
            return pool

    def __setitem__(self, connection: PoolKey, pool: PoolT) -> None:
        with self._lock:
            self._pools[_key(connection)] = pool

    def __delitem__(self, connection: PoolKey) -> None:
        self.pop(connection)

    def __contains__(self, connection: object) -> bool:
        return _key(connection) in self._pools

    def __iter__(self) -> Iterator[PoolKey]:
        return iter(self.copy())

    def __len__(self) -> int:
        return len(self._pools)

    # `Mapping` would make two empty groups equal, and all groups unhashable.
    __eq__ = object.__eq__
    __hash__ = object.__hash__  # pyright: ignore[reportAssignmentType]  # see above

    def get(self, key: PoolKey, default: Any = None) -> Any:
        """Return the pool for a connection or key, or `default`. No pool is created."""
        return self._pools.get(_key(key), default)

    def setdefault(self, key: PoolKey, default: Any = None) -> Any:
        """Return the pool for a connection or key, after storing `default` if there is none."""
        with self._lock:
            return self._pools.setdefault(_key(key), default)

    def pop(self, key: PoolKey, *default: Any) -> Any:
        """Remove and return the pool for a connection or key, like `dict.pop`."""
        with self._lock:
            return self._pools.pop(_key(key), *default)

    def copy(self) -> dict[PoolKey, PoolT]:
        """Return a dict of the pools that have been created so far."""
        with self._lock:
            return self._pools.copy()

    def items(self) -> ItemsView[PoolKey, PoolT]:
        """Return the `(key, pool)` pairs of the pools that have been created so far."""
        return self.copy().items()

    def values(self) -> list[PoolT]:  # type: ignore[override]  # callers may index the result
        """Return the pools that have been created so far."""
        return list(self.copy().values())

    def clear(self) -> None:
        """Remove all pools from the group without closing them. Existing references stay usable."""
        with self._lock:
            self._pools.clear()


def _key(connection: object) -> PoolKey:
    """Return the identity of a connection or of a proxy for one. Any other value is a key."""
    get_identity = getattr(connection, "identity", None)
    return cast("PoolKey", connection if get_identity is None else get_identity())


_groups: list[PoolGroup[Any]] = []
_limit: int = 10


def register_group[PoolT: Resource[Any]](group: PoolGroup[PoolT]) -> PoolGroup[PoolT]:
    """Register a pool group, so that `set_limit` and `reset` apply to it.

    Args:
        group: The group to register.

    Returns:
        The same group.
    """
    _groups.append(group)
    return group


class Connections(PoolGroup[ConnectionPool]):
    """A group of connection pools.

    Args:
        limit: The size limit of each pool. `use_global_limit` follows `set_limit`.
    """

    def create(self, connection: Connection, limit: int | None) -> ConnectionPool:
        """Create a connection pool.

        Args:
            connection: The connection to clone.
            limit: The size limit of the pool.

        Returns:
            The new pool.
        """
        return connection.Pool(limit=limit)


class Producers(PoolGroup[ProducerPool]):
    """A group of producer pools that take their connections from `connections`.

    Args:
        limit: The size limit of each pool. `use_global_limit` follows `set_limit`.
    """

    def create(self, connection: Connection, limit: int | None) -> ProducerPool:
        """Create a producer pool.

        Args:
            connection: The connection whose settings the producers use.
            limit: The size limit of the pool.

        Returns:
            The new pool.
        """
        return ProducerPool(connections[connection], limit)


connections = register_group(Connections(use_global_limit))
"""The process-wide connection pools. Use as `connections[connection].acquire()`."""
producers = register_group(Producers(use_global_limit))
"""The process-wide producer pools. Use as `producers[connection].acquire()`."""


def get_limit() -> int:
    """Return the process-wide size limit of each pool. 0 means no limit."""
    return _limit


def set_limit(
    limit: int | None, force: bool = False, reset_after: bool = False, ignore_errors: bool = False
) -> int:
    """Set the process-wide pool size limit and resize the existing pools.

    Args:
        limit: The new limit. `None` or 0 means no limit.
        force: Shrink a pool that is in use by closing all its resources.
        reset_after: Close all resources if the limit changes.
        ignore_errors: Shrink a pool that is in use, leaving acquired resources open.

    Returns:
        The new limit.

    Raises:
        RuntimeError: A pool that is in use would shrink, and neither `force` nor `ignore_errors` is
            set.
    """
    global _limit  # noqa: PLW0603 -- process-wide, as in Kombu
    limit = limit or 0
    if limit != _limit:
        for group in reversed(_groups):
            for pool in group.values():
                pool.resize(limit, force, ignore_errors, reset_after)
        _limit = limit
    return limit


def reset() -> None:
    """Close all registered pools and their resources, and remove them from their groups."""
    for group in reversed(_groups):  # Producers must release their connections first.
        for pool in group.values():
            pool.force_close_all()
        group.clear()
