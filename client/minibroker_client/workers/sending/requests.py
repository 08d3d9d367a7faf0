"""Runs a client's operations on one connection, and repeats them after connection errors."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf

from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ..dialects.job_requests import until_unlocked
from ..sessions import Session, Sessions
from .calls import closed_error


class Requests:
    """The pending operations on a connection, which closes with this object or its event loop."""

    timeout_reason = "the broker is unresponsive or busy"
    """The explanation for a timeout without a connection error."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._pending: set[asyncio.Timeout] = set()
        """The time limits of the operations, which run in their callers' tasks."""
        self._one_ended = asyncio.Event()
        self.closed = asyncio.Event()
        self._task = asyncio.create_task(self._clean_up_when_closed())

    async def perform[T](
        self,
        attempt: Callable[[Session], Awaitable[T]],
        seconds: float | None,
        failure: str,
        spent: float = 0,
        needs_id_lock: bool = False,
    ) -> T:
        """Run an operation for the rest of `seconds`. `failure` begins the text of the timeout."""
        if self.closed.is_set():
            raise closed_error()
        reason = self.timeout_reason
        results: list[T] = []

        def on_error(error: BaseException, _delay: float) -> None:
            nonlocal reason
            reason = str(error) or reason

        step = partial(until_unlocked, attempt, on_wait=on_error) if needs_id_lock else attempt

        async def run(session: Session) -> None:
            results.append(await step(session))

        limit = asyncio.timeout(None if seconds is None else seconds - spent)
        try:
            async with limit:
                self._pending.add(limit)
                first_error = None
                if (session := await self._sessions.open_session()) is not None:
                    try:  # the retry loop costs as much as the attempt
                        return await step(session)
                    except TEMPORARY_ERRORS as error:
                        first_error = error
                await self._sessions.retry(run, TEMPORARY_ERRORS, on_error, seconds, first_error)
                return results[0]
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            self._pending.discard(limit)
            self._one_ended.set()
        if self.closed.is_set():
            raise closed_error()
        self._sessions.on_timeout(seconds or 0)
        if (blocked := self._sessions.blocked) is not None:
            reason = f"{reason}: {blocked}"
        raise TimeoutError(f"{failure} within {seconds:g} seconds: {reason}")

    async def _clean_up_when_closed(self) -> None:
        try:
            await self.closed.wait()
        finally:
            self.closed.set()
            for limit in self._pending:
                if not limit.expired():
                    limit.reschedule(-inf)
            while self._pending:
                self._one_ended.clear()
                await self._one_ended.wait()
            await self._sessions.close()

    async def close(self) -> None:
        """Fail the pending operations, and wait until the connection is closed."""
        self.closed.set()
        await asyncio.wait([self._task])
