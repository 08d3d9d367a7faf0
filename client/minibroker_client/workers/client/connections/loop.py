"""Runs a client's operations as tasks of an event loop: the application's, or a background one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from math import inf
from queue import Empty
from threading import TIMEOUT_MAX
from typing import Any

from minibroker.common.loop_thread import LoopEndedError, LoopThread

from ....lifecycle.reconnect import TEMPORARY_ERRORS
from ....settings.parameters import Parameters
from ...messages.models import model_of, to_plain
from ...messages.outgoing import compression_for
from ...sessions.destination import ConnectionOptions, Url
from ...sessions.session import Session, Sessions
from ...waits import until_unlocked
from ..arguments import check_timeout, checked_priority
from ..requests import Attempt, Requests, check_reachable, closed_error, timeout_error
from ..rpc import Call, Calls, ErrorsByName, result_of_reply
from ..sending.sender import JobSender
from .base import JOB_TIMEOUT_REASON, SEND_TIMEOUT_REASON, Connections

BLOCKED_LOOP_WAIT = 5.0
"""Seconds after a send's timeout at which its caller stops waiting for the loop to enforce it."""
LOOP_IS_BLOCKED = (
    "the message was not confirmed, because the client's background thread is blocked. In a "
    "logging handler, filter out the records of the loggers `minibroker`, `minibroker_client` and "
    "`asyncio`"
)


class LoopConnections(Connections):
    """A client's connections in one event loop. Each is created on its first use."""

    latest_sender: JobSender[LoopRequests] | None

    def __init__(
        self, url: Callable[[], Url], options: ConnectionOptions, raises: ErrorsByName
    ) -> None:
        """Prepare to connect. `url` returns the client's URL, which a test can replace."""
        self._url, self._options, self._raises = url, options, raises
        self._calls: Calls | None = None
        self._jobs: LoopRequests | None = None
        self._latest_sessions: Sessions | None = None

    @property
    def is_locked_by_caller(self) -> bool:
        """Whether the calling thread holds the lock of an in-process broker."""
        return self._latest_sessions is not None and self._latest_sessions.is_locked_by_caller

    def sender(self) -> JobSender[LoopRequests]:
        """Return the sender, which connects on its first use."""
        if self.latest_sender is None or self.latest_sender.requests.closed.is_set():
            self.latest_sender = JobSender(LoopRequests(self._new_sessions(), SEND_TIMEOUT_REASON))
        return self.latest_sender

    def job_requests(self) -> LoopRequests:
        """Return the connection for job requests, which connects on its first use."""
        if self._jobs is None or self._jobs.closed.is_set():
            self._jobs = LoopRequests(self._new_sessions(), JOB_TIMEOUT_REASON)
        return self._jobs

    async def call(  # noqa: PLR0913 -- the options of `JobClient.call`
        self,
        queue: str,
        body: Any,
        *,
        timeout: float | None,  # noqa: ASYNC109 -- also the request's TTL
        headers: Mapping[str, Any] | None,
        serializer: str | None,
        result_type: Any,
        compression: str | None,
        priority: int,
    ) -> Any:
        """Send a request to a queue, and return the handler's result or raise its error."""
        check_timeout(timeout)
        model = model_of(result_type)
        options = {
            "headers": headers, "serializer": serializer, "priority": checked_priority(priority),
            "compression": compression_for(body, headers, compression),
        }  # fmt: skip
        call = Call(queue, to_plain(body, serializer), options, timeout)
        if self._calls is None or self._calls.error is not None:
            self._calls = Calls(self._new_sessions())
        return result_of_reply(await self._calls.perform(call), model, self._raises)

    def _new_sessions(self) -> Sessions:
        self._latest_sessions = sessions = Sessions(self._url(), self._options)
        check_reachable(sessions.first_url)
        return sessions

    async def close(self) -> None:
        """Fail the pending operations, delete the reply queue and disconnect."""
        parts = self._calls, self.latest_sender and self.latest_sender.requests, self._jobs
        await asyncio.gather(*(part.close() for part in parts if part))


class BackgroundLoop:
    """The event loop of a blocking client in one process, which keeps its connections alive."""

    def __init__(self, connections: LoopConnections) -> None:
        self.connections = connections
        self._thread = LoopThread("minibroker-rpc", connections.close)

    @property
    def is_closed(self) -> bool:
        """Whether closing has begun."""
        return self._thread.is_stopped

    def run[T](self, operation: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        """Run an operation on `connections` in the loop. `seconds` is its own timeout."""
        limit = None if seconds is None else min(seconds + BLOCKED_LOOP_WAIT, TIMEOUT_MAX)
        try:
            return self._thread.call(operation, limit)
        except Empty:
            raise TimeoutError(LOOP_IS_BLOCKED) from None
        except LoopEndedError:
            raise closed_error() from None

    def close(self) -> None:
        """Fail the pending operations, and disconnect. An interrupt ends only the wait for that."""
        if self.connections.is_locked_by_caller:
            self._thread.stop()  # it disconnects after this thread has continued
        else:
            self._thread.close()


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
