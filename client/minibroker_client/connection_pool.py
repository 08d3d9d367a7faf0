"""Connection pools and channel pools."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from .channel import Channel
from .exceptions import ChannelLimitExceeded, ConnectionLimitExceeded
from .resource import Resource

if TYPE_CHECKING:
    from .connection import Connection


class ConnectionPool(Resource["Connection"]):
    """A pool of connections cloned from a template connection.

    Return a connection with its `release` method or by leaving its `with` block. Any remaining
    consumers are then cancelled and their prefetched messages requeued. If the `with` block raises,
    the connection is closed instead of reused, because it may be broken.
    """

    LimitExceeded = ConnectionLimitExceeded

    def __init__(self, connection: Connection, limit: int | None = None) -> None:
        super().__init__(limit)
        self.connection = connection

    @property
    def _is_embedded(self) -> bool:
        return self.connection._is_embedded

    def new(self) -> Connection:
        """Create a connection for the pool. It connects on first use."""
        connection = self.connection.clone()
        connection._pool = self
        return connection

    def prepare(self, resource: Connection) -> Connection:
        """Check whether the connection was lost while idle, so that it reconnects on first use."""
        resource._engine.notice_loss()
        resource._handled = sys.exception()
        return resource

    def release(self, resource: Connection) -> None:
        """Wait for the connection's confirms, cancel its consumers and return it to the pool."""
        _end_use(self, resource, resource._engine.finish_publishes, resource._open_channels())
        super().release(resource)

    def close_resource(self, resource: Connection) -> None:
        """Close the connection, which also ends any retries that are using it."""
        resource._close()

    @contextmanager
    def acquire_channel(self, block: bool = False) -> Iterator[tuple[Connection, Channel]]:
        """Acquire a connection and yield it with its default channel, as a context manager."""
        with self.acquire(block=block) as connection:
            yield connection, connection.default_channel


class ChannelPool(Resource[Channel]):
    """A pool of channels on one connection.

    Return a channel with its `release` method. Any remaining consumers are then cancelled and their
    prefetched messages requeued. A channel that has been closed is replaced the next time it would
    be acquired.
    """

    LimitExceeded = ChannelLimitExceeded

    def __init__(self, connection: Connection, limit: int | None = None) -> None:
        super().__init__(limit)
        self.connection = connection

    @property
    def _is_embedded(self) -> bool:
        return self.connection._is_embedded

    def new(self) -> Channel:
        """Open a channel for the pool."""
        channel = self.connection.channel()
        channel._pool = self
        return channel

    def prepare(self, resource: Channel) -> Channel:
        """Return the channel, or a new one if it is closed."""
        return self.new() if resource.closed else resource

    def release(self, resource: Channel) -> None:
        """Wait for the channel's confirms, cancel its consumers and return it to the pool."""
        _end_use(self, resource, resource._publisher.finish, [resource])
        super().release(resource)


def _end_use[T](
    pool: Resource[T], resource: T, finish_publishes: Callable[[], None], channels: list[Channel]
) -> None:
    """Leave nothing to a resource's next user. On failure, close it and free its pool slot."""
    if resource in pool._used:
        try:
            finish_publishes()
            for channel in channels:
                channel._stop_consumers()
        except BaseException:
            pool.replace(resource)
            raise
