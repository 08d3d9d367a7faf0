"""The asyncio shell for a shared data directory. See `transport.shared_directory`."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

from ... import exceptions
from ...transport.base import Address
from ...transport.dialling import dial_directory
from ...transport.shared_directory import (
    CONNECT_ATTEMPTS,
    DirectoryChannel,
    DirectoryProtocol,
    without_heartbeats,
)
from .sockets import SocketShell

if TYPE_CHECKING:
    from ...protocol.core import ProtocolChannel


async def open_directory(
    address: Address, on_event: Callable[[], None], on_lost: Callable[[], None]
) -> SocketShell:
    """Connect to the directory's broker, which is started if necessary."""
    arguments = without_heartbeats(address), 0, False, DirectoryProtocol, on_event, on_lost
    for _ in range(CONNECT_ATTEMPTS - 1):
        try:
            return await _DirectoryShell.connect(*arguments)
        except (exceptions.ConnectionLost, exceptions.ConnectionForced):
            continue
    return await _DirectoryShell.connect(*arguments)


@dataclass(slots=True, eq=False)
class _Stored:
    """An awaitable that completes once the broker has stored a channel's earlier operations."""

    channel: DirectoryChannel

    def __await__(self) -> Generator[Any, None, None]:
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
        dialling = self._loop.run_in_executor(None, dial_directory, address)
        try:
            sock = await asyncio.shield(dialling)
        except asyncio.CancelledError:
            dialling.add_done_callback(_close_result)
            raise
        await self._loop.create_connection(lambda: self, sock=sock)

    async def published(self, channel: ProtocolChannel, stall_timeout: float | None = None) -> None:
        await self.sent(stall_timeout)
        await cast("DirectoryChannel", channel).round_trip(stall_timeout or None)

    def settled(self, channel: ProtocolChannel) -> Awaitable[None]:
        return _Stored(cast("DirectoryChannel", channel))


def _close_result(dialling: asyncio.Future[socket.socket]) -> None:
    if not dialling.cancelled() and dialling.exception() is None:
        dialling.result().close()
