"""Runs a blocking client's operations in their callers' threads, without an event loop.

Only connecting and disconnecting take a short-lived thread, so that a timeout or an interrupt ends
just the wait for them.
"""

from __future__ import annotations

import _thread
import os
import threading
from collections.abc import Iterable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any
from weakref import finalize

from minibroker.common import exits, threads
from minibroker.common.green import new_queue
from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt

from ....lifecycle.reconnect import TEMPORARY_ERRORS, Connector, reconnect
from ....serialization import prepare_accept_content
from ....settings.entry_points import WORKER
from ....settings.parameters import Parameters
from ....settings.records import Settings
from ....transport import steps
from ....transport.deadlines import current_deadline
from ...dialects.channels import MAX_POOLED_CHANNELS
from ...sessions.destination import Url, new_outage
from ..requests import Attempt, Requests, check_reachable, closed_error, timeout_error
from ..sending.sender import JobSender
from .base import JOB_TIMEOUT_REASON, SEND_TIMEOUT_REASON, Connections
from .blocking_sessions import CallerSession, open_session, time_left

_is_inside: ContextVar[bool] = ContextVar("is_inside_job_operation", default=False)
is_inside_operation = _is_inside.get
"""Returns whether the caller, such as a signal handler, has interrupted an operation."""


class CallerConnections(Connections):
    """A blocking client's connections to a broker on this machine, in one process."""

    def __init__(self, url: Url, accept: Iterable[str] | None = None, **arguments: Any) -> None:
        (place,), options, settings = WORKER.resolve(url, **arguments)
        check_reachable(place)
        self.is_shared, self.is_closed = place.is_shared_directory, False
        connection = partial(
            CallerRequests, place, options, settings, prepare_accept_content(accept)
        )
        self._sends, self._jobs = connection(SEND_TIMEOUT_REASON), connection(JOB_TIMEOUT_REASON)
        self._sender = self.latest_sender = JobSender(self._sends)
        self._close = partial(_close_all, os.getpid(), self._sends, self._jobs)
        # A finalizer can run while its thread holds any lock.
        self._finalizer = finalize(self, _in_new_thread, self._close)
        self._finalizer.atexit = False

    def sender(self) -> JobSender[CallerRequests]:
        """Return the sender, which connects on its first use."""
        return self._sender

    def job_requests(self) -> CallerRequests:
        """Return the connection for job requests, which connects on its first use."""
        return self._jobs

    def close(self) -> None:
        """Fail the pending operations, and disconnect. An interrupt ends only the wait for that."""
        self.is_closed = True
        if (
            is_inside_operation()
            or self._sends.is_locked_by_caller
            or self._jobs.is_locked_by_caller
        ):
            _in_new_thread(self._close)  # it disconnects after this thread has continued
        else:
            threads.call("minibroker-close", self._close)
        self._finalizer.detach()


def _close_all(process: int, *connections: CallerRequests) -> None:
    if process == os.getpid():
        for each in connections:
            each.close()


def _in_new_thread(close: partial[None]) -> None:
    with suppress(PythonFinalizationError):  # the exit closes all connections
        _thread.start_new_thread(close, ())


class _Expired(Exception):
    """The operation's time is over. Unlike a `TimeoutError`, this is not retried."""


class CallerRequests(Requests):
    """The operations on one blocking connection, which never suspend. Thread-safe."""

    def __init__(
        self,
        url: Parameters,
        options: dict[str, Any],
        settings: Settings,
        accept: set[str] | None,
        reason: str,
    ) -> None:
        """Prepare to connect. `reason` explains a timeout without a connection error."""
        self.schemes = [url.transport]
        self._url, self._options, self._accept, self._reason = url, options, accept, reason
        self._settings = settings
        self._session: CallerSession | None = None
        self._connecting = threading.Lock()
        self._closed = threads.Latch()
        self._turns: SimpleQueue[None] = new_queue()
        """One item for each further attempt that may run. An interrupt could break a semaphore."""
        for _ in range(MAX_POOLED_CHANNELS):
            self._turns.put(None)

    @property
    def is_locked_by_caller(self) -> bool:
        """Whether the calling thread holds the lock of an in-process broker."""
        return self._session is not None and self._session.is_locked_by_caller

    def current_url(self) -> Parameters:
        """Return the only URL."""
        return self._url

    async def perform[T](
        self, attempt: Attempt[T], seconds: float | None, failure: str, needs_id_lock: bool = False
    ) -> T:
        """Run an operation for at most `seconds`, or to the end of its own write or sync."""
        if exits.has_exited:
            raise RuntimeError(exits.TOO_LATE)
        seconds = min(seconds or threading.TIMEOUT_MAX, threading.TIMEOUT_MAX)
        return copy_context().run(self._perform, attempt, seconds, failure)

    def _perform[T](self, attempt: Attempt[T], seconds: float, failure: str) -> T:
        _is_inside.set(True)
        current_deadline.set(end := monotonic() + seconds)
        outage = None
        try:
            try:  # the retry loop costs as much as the attempt
                return self._attempt(
                    attempt, self._settings.background_retry.connect_retries_timeout
                )
            except TEMPORARY_ERRORS as error:
                reraise_interrupt()
                outage = new_outage(self._settings, monotonic())
                if outage.after_failure(error, monotonic()) is None:
                    raise
            results: list[T] = []
            connector = Connector(
                lambda limit: results.append(self._attempt(attempt, limit)), TEMPORARY_ERRORS,
                self._raise_if_closed, self._pause, monotonic,
            )  # fmt: skip
            if steps.run(reconnect(connector, outage, end)):
                return results[0]
        except _Expired:
            pass
        session = self._session
        blocked = None if session is None else session.blocked
        raise timeout_error(failure, seconds, (outage and outage.reason) or self._reason, blocked)

    def _attempt[T](self, attempt: Attempt[T], connect_timeout: float | None) -> T:
        turns: list[None] = []
        try:
            # Unlike a call, this stores the result before any interrupt.
            turns += map(self._turns.get, (True,), (time_left(),))  # noqa: B912 -- slow
            self._raise_if_closed()
            if (session := self._session) is None or session.closed:
                connect = partial(self._connect, connect_timeout or None, time_left())
                session = threads.call("minibroker-connect", connect, time_left())
            return session.run(partial(attempt, session))
        except Empty:
            raise _Expired from None
        except TEMPORARY_ERRORS as error:
            reraise_interrupt()
            if self._closed.is_set:
                raise closed_error() from None
            if isinstance(error, TimeoutError) and not time_left():
                raise _Expired from None
            raise
        finally:
            if turns:
                self._turns.put(None)

    def _connect(self, limit: float | None, seconds: float) -> CallerSession:
        if not self._connecting.acquire(timeout=seconds):
            raise TimeoutError
        try:
            if self._session is None or self._session.closed:
                self._disconnect()
                self._raise_if_closed()
                address = self._url.address(self._options, limit)
                self._session = open_session(self._url, address, self._accept)
            return self._session
        finally:
            self._connecting.release()

    def _pause(self, seconds: float) -> None:
        self._closed.wait(seconds)

    def _raise_if_closed(self) -> None:
        if self._closed.is_set:
            raise closed_error()

    def close(self) -> None:
        """Fail the pending operations, and disconnect. This must not be interrupted."""
        self._closed.set()
        with self._connecting:
            self._disconnect()

    def _disconnect(self) -> None:
        if self._session is not None:
            with suppress(*steps.TRANSPORT_ERRORS):
                self._session.close(is_in_use=self._turns.qsize() < MAX_POOLED_CHANNELS)
