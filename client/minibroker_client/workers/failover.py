"""Connects within an operation's timeout, although one of several servers does not answer."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from ..aio.async_connection import Connection, PendingConnection
from ..aio.shells.sockets import SocketShell
from ..lifecycle.steps import TRANSPORT_ERRORS


async def connect_within(pending: PendingConnection, seconds: float | None) -> Connection:
    """Try the URLs in order, and also start at the next one when one has used its share of time.

    The earlier attempt continues, because its server may only be slow.
    """
    count, limit = len(pending._urls), pending._urls[0].connect_timeout
    if count == 1 or seconds is None or (limit and limit <= seconds / count):
        return await pending
    attempts: list[asyncio.Task[Connection]] = []
    winner = None
    try:
        while not (done := [each for each in attempts if each.done()]):
            connection = pending._make()
            connection._urls.rotate(-len(attempts))
            attempts.append(asyncio.create_task(connection._open()))
            share = seconds / count if len(attempts) < count else None
            await asyncio.wait(attempts, timeout=share, return_when=asyncio.FIRST_COMPLETED)
        winner = done[0].result()
        return winner
    finally:
        for each in attempts:
            is_open = not (each.cancel() or each.cancelled() or each.exception())
            if is_open and each.result() is not winner:
                await close_connection(each.result())


async def close_connection(connection: Connection) -> None:
    """Close a connection. If this is cancelled, stop waiting for the broker."""
    try:
        with suppress(*TRANSPORT_ERRORS):
            await connection.close()
    except asyncio.CancelledError:
        _abort(connection)
        raise


async def drop_if_silent(connection: Connection, seconds: float) -> None:
    """Abort a connection whose server does not answer a request, long before heartbeats would."""
    with suppress(*TRANSPORT_ERRORS):
        try:
            async with asyncio.timeout(seconds):
                channel = await connection.channel(confirm=False)
        except TimeoutError:
            if connection._shell.blocked is None:
                _abort(connection)
        else:
            await channel.close()


def _abort(connection: Connection) -> None:
    shell = connection._shell
    if isinstance(shell, SocketShell) and shell.transport is not None:
        shell.transport.abort()
