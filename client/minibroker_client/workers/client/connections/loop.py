"""Runs a client's operations as tasks of an event loop."""

from __future__ import annotations

import asyncio
from functools import partial
from math import inf

from ....lifecycle.reconnect import TEMPORARY_ERRORS
from ....settings.parameters import Parameters
from ...sessions.session import Session, Sessions
from ...waits import until_unlocked
from ..requests import Attempt, Requests, closed_error, timeout_error


class LoopRequests(Requests):
    """The pending operations on a connection, which closes with this object or its event loop."""

    def __init__(self, sessions: Sessions, reason: str) -> None:
        """Prepare to connect. `reason` explains a timeout without a connection error."""
        self._sessions, self._reason, self.schemes = sessions, reason, sessions.schemes
        self._pending: set[asyncio.Timeout] = set()
        """The time limits of the operations, which run in their callers' tasks."""
        self._one_ended = asyncio.Event()
        self.closed = asyncio.Event()
        self._task = asyncio.create_task(self._clean_up_when_closed())

    def current_url(self) -> Parameters:
        """Return the URL of the latest session, or the first URL if there is none."""
        return self._sessions.current_url()

    async def perform[T](
        self, attempt: Attempt[T], seconds: float | None, failure: str, needs_id_lock: bool = False
    ) -> T:
        """Run an operation for at most `seconds`. `failure` begins the text of the timeout."""
        if self.closed.is_set():
            raise closed_error()
        reason = self._reason
        results: list[T] = []

        def on_error(error: BaseException, _delay: float) -> None:
            nonlocal reason
            reason = str(error) or reason

        step = partial(until_unlocked, attempt, on_wait=on_error) if needs_id_lock else attempt

        async def run(session: Session) -> None:
            results.append(await step(session))

        limit = asyncio.timeout(seconds)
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
        raise timeout_error(failure, seconds or 0, reason, self._sessions.blocked)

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
