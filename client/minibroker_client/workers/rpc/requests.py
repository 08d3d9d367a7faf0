"""Runs a client's operations on one connection, and repeats them after connection errors."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ..sessions import Session, Sessions
from .calls import closed_error

T = TypeVar("T")


class Requests:
    """The pending operations on a connection, which closes with this object or its event loop."""

    timeout_reason = "the broker is unresponsive or busy"
    """The explanation for a timeout without a connection error."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._pending: set[asyncio.Task[None]] = set()
        self.closed = asyncio.Event()
        self._task = asyncio.create_task(self._clean_up_when_closed())

    async def perform(
        self, attempt: Callable[[Session], Awaitable[T]], seconds: float | None, failure: str
    ) -> T:
        """Run an operation for at most `seconds`. `failure` begins the text of the timeout."""
        if self.closed.is_set():
            raise closed_error()
        reason = self.timeout_reason
        results: list[T] = []

        def on_error(error: BaseException, _delay: float) -> None:
            nonlocal reason
            reason = str(error) or reason

        async def run(session: Session) -> None:
            results.append(await attempt(session))

        task = asyncio.create_task(self._sessions.retry(run, TEMPORARY_ERRORS, on_error, seconds))
        self._pending.add(task)
        task.add_done_callback(self._pending.discard)
        try:
            done, _ = await asyncio.wait([task], timeout=seconds)
        finally:
            task.cancel()
        if not done:
            self._sessions.on_timeout(seconds or 0)
            if (blocked := self._sessions.blocked) is not None:
                reason = f"{reason}: {blocked}"
            raise TimeoutError(f"{failure} within {seconds:g} seconds: {reason}")
        if task.cancelled():
            raise closed_error()
        task.result()
        return results[0]

    async def _clean_up_when_closed(self) -> None:
        try:
            await self.closed.wait()
        finally:
            self.closed.set()
            for task in self._pending:
                task.cancel()
            await asyncio.gather(*self._pending, return_exceptions=True)
            await self._sessions.close()

    async def close(self) -> None:
        """Fail the pending operations, and wait until the connection is closed."""
        self.closed.set()
        await asyncio.wait([self._task])
