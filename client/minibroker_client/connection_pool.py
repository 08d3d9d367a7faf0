"""Pools of connections, and of channels of one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from .channel import Channel
from .exceptions import ChannelLimitExceeded, ConnectionLimitExceeded
from .resource import Resource, T

if TYPE_CHECKING:
    from .connection import Connection


class ConnectionPool(Resource["Connection"]):
    """Connections like one that is given. What is acquired goes back with `release()` or `with`.

    Consumers that are still there then are stopped; what came for them is back in its queue.
    One that an exception went through in a `with` block is closed instead, as it may be defective.
    """

    LimitExceeded = ConnectionLimitExceeded

    def __init__(self, connection: Connection, limit: int | None = None) -> None:
        super().__init__(limit)
        self.connection = connection

    def new(self) -> Connection:
        """Another connection; it connects when it is first needed."""
        connection = self.connection.clone()
        connection.pool = self
        return connection

    def prepare(self, resource: Connection) -> Connection:
        """Notice if it was lost while it was idle, so that it connects anew when it is used."""
        resource.notice_loss()
        return resource

    def release(self, resource: Connection) -> None:
        """Stop its consumers, and give it back."""
        _stop_consumers(self, resource, resource.open_channels())
        super().release(resource)

    def close_resource(self, resource: Connection) -> None:
        """Close it, with what it has kept of publishes."""
        resource.close_buffer()
        resource.collect()

    @contextmanager
    def acquire_channel(self, block: bool = False) -> Iterator[tuple[Connection, Channel]]:
        """A connection from the pool and its default channel, for a `with` block."""
        with self.acquire(block=block) as connection:
            yield connection, connection.default_channel


class ChannelPool(Resource[Channel]):
    """Channels of one connection. What is acquired goes back with `release()`.

    Consumers that are still there then are stopped; what came for them is back in its queue.
    One that was closed in the meantime is replaced when it would be handed out.
    """

    LimitExceeded = ChannelLimitExceeded

    def __init__(self, connection: Connection, limit: int | None = None) -> None:
        super().__init__(limit)
        self.connection = connection

    def new(self) -> Channel:
        """A new channel."""
        channel = self.connection.channel()
        channel.pool = self
        return channel

    def prepare(self, resource: Channel) -> Channel:
        """The channel, or a new one if it is closed."""
        return self.new() if resource.closed else resource

    def release(self, resource: Channel) -> None:
        """Stop its consumers, and give it back."""
        _stop_consumers(self, resource, [resource])
        super().release(resource)


def _stop_consumers(pool: Resource[T], resource: T, channels: list[Channel]) -> None:
    """Of a resource that is in use. If that fails it is closed, and another may take its place."""
    if resource in pool._used:
        try:
            for channel in channels:
                channel.leave_all()
        except BaseException:
            pool.replace(resource)
            raise
