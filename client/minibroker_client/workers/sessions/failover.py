"""Connects to the first of several URLs that answers."""

from __future__ import annotations

import asyncio
from asyncio import FIRST_COMPLETED
from math import inf

from ...aio.async_connection import Connection, PendingConnection
from .pool import ChannelPool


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
        self._previous: ChannelPool | None = None
        """The result of the previous round."""

    async def connect(self, seconds: float | None) -> ChannelPool:
        """Try the URLs in order, and start at the next one when one has used its share of time.

        The earlier attempt continues, because its server may only be slow.
        """
        if len(self._pending.urls) == 1:
            return ChannelPool(await self._pending)
        total = inf if seconds is None else seconds
        if self._attempts and self._is_round_stale(total):
            await self.close()
        if not self._attempts:
            self._round_start, self._first = _now(), self._first_url()
            self._start_attempt()
        attempts = self._attempts
        while not (done := [each for each in attempts if each.done()]):
            timeout = self._time_to_next_attempt(total)
            ended, _ = await asyncio.wait(attempts, timeout=timeout, return_when=FIRST_COMPLETED)
            if not ended:
                self._start_attempt()
        chosen = next(filter(_has_connected, done), done[0])
        self._attempts = [chosen]  # for the next caller, if this one is cancelled now
        await _abandon([each for each in attempts if each is not chosen])
        self._attempts = []
        self._previous = ChannelPool(chosen.result())
        return self._previous

    def _is_round_stale(self, total: float) -> bool:
        """Return whether an earlier caller's round has failed, or has used up `total` seconds."""
        if any(map(_has_connected, self._attempts)):
            return False
        return _now() - self._round_start >= total or any(each.done() for each in self._attempts)

    def _time_to_next_attempt(self, total: float) -> float | None:
        """Return the seconds until an attempt starts at the next URL, or `None` for never."""
        urls, started = self._pending.urls, len(self._attempts)
        share, limit = total / len(urls), urls[0].connect_timeout or inf
        if started == len(urls) or limit <= share:  # one attempt also tries all URLs in turn
            return None
        return self._round_start + started * share - _now()

    def _first_url(self) -> int:
        """Return the index at which a new round starts: 0, or just after a silent server."""
        lost, self._previous = self._previous, None
        if lost is None or not lost.shell.went_silent:
            return 0
        return self._pending.urls.index(lost.urls[0]) + 1

    def _start_attempt(self) -> None:
        first_url = self._first + len(self._attempts)
        self._attempts.append(asyncio.create_task(self._pending.connect(first_url)))

    async def close(self) -> None:
        """End the current round of attempts."""
        attempts, self._attempts = self._attempts, []
        await _abandon(attempts)


async def _abandon(attempts: list[asyncio.Task[Connection]]) -> None:
    for attempt in [each for each in attempts if not each.cancel() and _has_connected(each)]:
        await ChannelPool(attempt.result()).close()


def _now() -> float:
    return asyncio.get_running_loop().time()


def _has_connected(attempt: asyncio.Task[Connection]) -> bool:
    return attempt.done() and not attempt.cancelled() and attempt.exception() is None
