"""Answers `jobs.request`.

A request can read many messages and wait for the disk, so only a quick count or lookup runs in the
server's event loop, and any other in a thread. Source: docs/reference/amqp-extensions.md.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import cast

from msgpack import packb

from ...errors import AMQPError, InternalError, PreconditionFailed, ResourceError
from ...jobs.requests import JobRequest, Operation, parse_states
from ...model.channel import Channel
from ...model.contents import JobResult, Peek
from ...model.jobs import check_access, listed_jobs
from ...wire.amqp import spec
from ...wire.job_pages import pack_page
from ..protocol import ServerConnection

type Respond = Callable[[list[spec.MethodRecord] | AMQPError], None]
MAX_PENDING = 100
"""The number of unanswered requests that one connection may have."""
MAX_JOBS = 10_000
"""The maximum number of jobs on one page."""
MAX_PART, PART_OVERHEAD = 128 << 10, 64


class JobRequests:
    """The unanswered requests of one connection, which one thread handles in order.

    The thread ends while the connection is at its write limit, and `resume` starts another.
    """

    def __init__(self, connection: ServerConnection) -> None:
        self._connection = connection
        self._pending: deque[tuple[Channel, JobRequest, Respond]] = deque()
        self.is_paused = False
        """Whether requests are waiting for the client to read its replies."""

    def submit(self, channel: Channel, method: spec.JobsRequest, respond: Respond) -> None:
        """Start a request. Requires the broker lock, which is also held when `respond` is called.

        Raises `AMQPError` if the request is rejected.
        """
        request = _parse(method)
        check_access(channel.connection, request)
        if len(self._pending) >= MAX_PENDING:
            raise ResourceError(f"more than {MAX_PENDING} job requests are waiting for a reply")
        if not self._pending:
            attempt = self._connection.broker.contents._try_job_request
            if not self._connection.full and (outcome := self._outcome(attempt, channel, request)):
                respond(outcome)
                return
            self._start()
        self._pending.append((channel, request, respond))

    def resume(self) -> None:
        """Continue with the waiting requests, after the connection's output has been taken."""
        with self._connection.lock:
            self.is_paused = False
            try:
                self._start()
            except InternalError as error:
                self._connection.fail(error)
                self._connection.wake()

    def _start(self) -> None:
        try:
            threading.Thread(target=self._run, name="minibroker-jobs", daemon=True).start()
        except RuntimeError as error:
            raise InternalError(f"cannot start a thread: {error}") from None

    def _run(self) -> None:
        lock, has_more = self._connection.lock, True
        run = self._connection.broker.contents._run_job_request
        while has_more:
            with lock:
                if self._connection.full:
                    self.is_paused = True
                    return
                channel, request, respond = self._pending[0]
            outcome = [] if channel.closed else self._outcome(run, channel, request)
            with lock:
                self._pending.popleft()
                has_more = bool(self._pending)
                if not channel.closed:
                    respond(outcome)
                    self._connection.wake()

    def _outcome(
        self,
        run: Callable[[JobRequest, str], JobResult | None],
        channel: Channel,
        request: JobRequest,
    ) -> list[spec.MethodRecord] | AMQPError:
        try:
            result = run(request, channel.vhost.name)
            return [] if result is None else self._replies(result)
        except AMQPError as error:
            return error
        except (KeyError, TypeError, ValueError) as error:
            return PreconditionFailed(str(error))
        except Exception as error:  # noqa: BLE001 -- reported
            self._connection.broker._model.on_error("handling a job request", error)
            return InternalError("internal broker error; see the broker's log for details")

    def _replies(self, result: JobResult) -> list[spec.MethodRecord]:
        data = (
            pack_page(listed_jobs(result), result.next)
            if isinstance(result, Peek)
            else packb(result)
        )
        size = min(self._connection.frame_max or MAX_PART, MAX_PART) - PART_OVERHEAD
        *parts, last = (data[start : start + size] for start in range(0, len(data), size))
        return [*map(spec.JobsPart, parts), spec.JobsRequestOk(last)]


def _parse(method: spec.JobsRequest) -> JobRequest:
    """Convert a method to a request. Raises `PreconditionFailed` if it is invalid."""
    try:
        return JobRequest(
            cast("Operation", method.operation), method.queue, method.message_id,
            parse_states(method.states.split(), ()), min(method.limit, MAX_JOBS),
            method.after.decode() or None,
        )  # fmt: skip
    except ValueError as error:
        raise PreconditionFailed(str(error)) from None
