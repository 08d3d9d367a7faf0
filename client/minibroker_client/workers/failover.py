"""Connects to the first of several URLs that answers, and drops a connection to a silent server."""

from __future__ import annotations

import asyncio
from asyncio import FIRST_COMPLETED
from contextlib import suppress
from math import inf

from ..aio.async_connection import Connection, PendingConnection
from ..aio.shells.sockets import SocketShell
from ..lifecycle.steps import TRANSPORT_ERRORS


class Failover:
    """Opens a client's connections, one at a time.

    A round of attempts outlives a caller that is cancelled, and the next caller continues it.
    Otherwise callers with a short deadline would never get past a frozen server.
    """

    def __init__(self, pending: PendingConnection) -> None:
        self._pending = pending
        self._attempts: list[asyncio.Task[Connection]] = []
        self._round_start = 0.0
        self._first = 0
        """The index of the URL with which the current round has started."""
        self._previous: Connection | None = None
        """The result of the previous round."""

    async def connect(self, seconds: float | None) -> Connection:
        """Try the URLs in order, and start at the next one when one has used its share of time.

        The earlier attempt continues, because its server may only be slow.
        """
        count, limit = len(self._pending._urls), self._pending._urls[0].connect_timeout
        if count == 1:
            return await self._pending
        now, total = asyncio.get_running_loop().time, inf if seconds is None else seconds
        is_stale = now() - self._round_start >= total or any(each.done() for each in self._attempts)
        if self._attempts and is_stale and not any(map(_has_connected, self._attempts)):
            await self.close()
        if not self._attempts:
            self._round_start, self._first = now(), self._first_url()
            self._start_attempt()
        share = inf if limit and limit <= total / count else total / count
        attempts = self._attempts
        while not (done := [each for each in attempts if each.done()]):
            started = len(attempts)
            delay = self._round_start + started * share - now() if started < count else inf
            timeout = None if delay == inf else delay
            if not (await asyncio.wait(attempts, timeout=timeout, return_when=FIRST_COMPLETED))[0]:
                self._start_attempt()
        self._attempts = [chosen := next(filter(_has_connected, done), done[0])]
        await _abandon([each for each in attempts if each is not chosen])
        self._attempts = []
        self._previous = chosen.result()
        return self._previous

    def _first_url(self) -> int:
        """Return the index of the first URL, or for one round, of the one after a silent server."""
        lost, self._previous = self._previous, None
        if lost is None or not (isinstance(lost._shell, SocketShell) and lost._shell.went_silent):
            return 0
        return self._pending._urls.index(lost._urls[0]) + 1

    def _start_attempt(self) -> None:
        connection = self._pending._make()
        connection._urls.rotate(-self._first - len(self._attempts))
        self._attempts.append(asyncio.create_task(connection._open()))

    async def close(self) -> None:
        """End the current round of attempts."""
        attempts, self._attempts = self._attempts, []
        await _abandon(attempts)


async def _abandon(attempts: list[asyncio.Task[Connection]]) -> None:
    for attempt in [each for each in attempts if not each.cancel() and _has_connected(each)]:
        await close_connection(attempt.result())


def _has_connected(attempt: asyncio.Task[Connection]) -> bool:
    return attempt.done() and not attempt.cancelled() and attempt.exception() is None


async def close_connection(connection: Connection) -> None:
    """Close a connection. If this is cancelled, stop waiting for the broker."""
    try:
        with suppress(*TRANSPORT_ERRORS):
            await connection.close()
    except asyncio.CancelledError:
        shell = connection._shell
        if isinstance(shell, SocketShell) and shell.transport is not None:
            shell.transport.abort()
        raise


async def drop_if_silent(connection: Connection, seconds: float) -> None:
    """Abort a connection whose server does not answer a request, long before heartbeats would."""
    with suppress(*TRANSPORT_ERRORS):
        try:
            async with asyncio.timeout(seconds):
                channel = await connection.channel(confirm=False)
        except TimeoutError:
            shell = connection._shell
            if isinstance(shell, SocketShell) and shell.blocked is None:
                shell.abort_as_silent(f"no reply within {seconds:g} seconds")
        else:
            await channel.close()
