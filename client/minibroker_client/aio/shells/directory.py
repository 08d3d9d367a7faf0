"""The asyncio shell for a shared data directory. See `network.shared_directory`."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from minibroker.common.threads import submit

from ... import exceptions
from ...network.dialling import dial_directory
from ...network.shared_directory import (
    CONNECT_ATTEMPTS,
    DirectoryChannel,
    DirectoryProtocol,
    without_heartbeats,
)
from ...transport.base import Address
from .sockets import SocketShell

if TYPE_CHECKING:
    from ...network.protocol.channel import ProtocolChannel


class _AsyncChannel(DirectoryChannel):
    def before_publish(self, timeout: float | None) -> None:
        """Raise `PublisherBlocked`, because the event loop must not wait. The caller retries."""
        self.ensure_open()
        reason = self.connection.blocked
        raise exceptions.PublisherBlocked(f"the broker is blocking publishers: {reason}")


class _AsyncProtocol(DirectoryProtocol):
    channel_type = _AsyncChannel


async def open_directory(
    address: Address, on_event: Callable[[], None], on_lost: Callable[[], None]
) -> SocketShell:
    """Connect to the directory's broker, which is started if necessary."""
    arguments = without_heartbeats(address), 0, False, _AsyncProtocol, on_event, on_lost
    for _ in range(CONNECT_ATTEMPTS - 1):
        try:
            return await _DirectoryShell.connect(*arguments)
        except exceptions.ConnectionLost, exceptions.ConnectionForced:
            continue
    return await _DirectoryShell.connect(*arguments)


@dataclass(slots=True, eq=False)
class _Stored:
    """An awaitable that completes once the broker has stored a channel's earlier operations."""

    channel: DirectoryChannel

    def __await__(self) -> Generator[Any]:
        try:
            yield from self.channel.round_trip().__await__()
        except exceptions.ConnectionException as error:
            if not self.channel.lost:
                raise
            raise exceptions.LeaseLost(
                "the connection was lost while a message was settled, so it may be redelivered"
            ) from error


class _DirectoryShell(SocketShell):
    async def _connect_socket(self, address: Address, default_port: int, tls: bool) -> None:
        # The loop's executor would delay `asyncio.run` until a stopped broker has timed out.
        dialling = submit("minibroker-dial", partial(dial_directory, address))
        try:
            sock = await asyncio.wrap_future(dialling)
        except asyncio.CancelledError:
            dialling.add_done_callback(_close_result)
            raise
        await self._loop.create_connection(lambda: self, sock=sock)

    async def wait_for_disk(self) -> None:
        await self.perform(self.protocol.when_unblocked())

    async def published(self, channel: ProtocolChannel) -> None:
        await super().published(channel)
        await cast("DirectoryChannel", channel).round_trip()

    def settled(self, channel: ProtocolChannel) -> Awaitable[None]:
        return _Stored(cast("DirectoryChannel", channel))


def _close_result(dialling: Future[socket.socket]) -> None:
    if dialling.exception() is None:
        dialling.result().close()
