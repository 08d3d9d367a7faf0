"""Answers `jobs.list` and `jobs.cancel`, in AMQP 0-9-1 and in the native protocol.

A request can read many messages and wait for the disk, so it runs in a thread and not in the
server's event loop. Source: docs/reference/native-protocol.md.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import TypeAlias

from ..errors import AMQPError, InternalError, PreconditionFailed, ResourceError
from ..model.channel import Channel
from ..wire.amqp import spec
from ..wire.job_pages import pack_page
from .protocol import ServerConnection

Request: TypeAlias = spec.JobsList | spec.JobsCancel
Respond: TypeAlias = Callable[[list[spec.MethodRecord] | AMQPError], None]
MAX_PENDING = 100
"""The number of unanswered requests that one connection may have."""
MAX_JOBS = 10_000
"""The maximum number of jobs on one page."""
MAX_PART, PART_OVERHEAD = 128 << 10, 64


class JobRequests:
    """The unanswered requests of one connection, which one thread handles in order."""

    def __init__(self, connection: ServerConnection) -> None:
        self._connection = connection
        self._pending: deque[tuple[Channel, Request, Respond]] = deque()

    def submit(self, channel: Channel, request: Request, respond: Respond) -> None:
        """Start a request. Requires the broker lock, which is also held when `respond` is called.

        Raises `AMQPError` if the request is rejected.
        """
        channel.connection.access.check("read", "queue", request.queue)
        if len(self._pending) >= MAX_PENDING:
            raise ResourceError(f"more than {MAX_PENDING} job requests are waiting for a reply")
        if not self._pending:
            try:
                threading.Thread(target=self._run, name="minibroker-jobs", daemon=True).start()
            except RuntimeError as error:
                raise InternalError(f"cannot start a thread: {error}") from None
        self._pending.append((channel, request, respond))

    def _run(self) -> None:
        lock, has_more = self._connection.lock, True
        while has_more:
            with lock:
                channel, request, respond = self._pending[0]
            outcome = [] if channel.closed else self._outcome(channel.vhost.name, request)
            with lock:
                self._pending.popleft()
                has_more = bool(self._pending)
                if not channel.closed:
                    respond(outcome)
                    self._connection.wake()

    def _outcome(self, vhost: str, request: Request) -> list[spec.MethodRecord] | AMQPError:
        try:
            return self._replies(vhost, request)
        except AMQPError as error:
            return error
        except (KeyError, TypeError, ValueError) as error:
            return PreconditionFailed(str(error))
        except Exception as error:  # noqa: BLE001 -- reported
            self._connection.broker._model.on_error("handling a job request", error)
            return InternalError("internal broker error; see the broker's log for details")

    def _replies(self, vhost: str, request: Request) -> list[spec.MethodRecord]:
        contents, queue = self._connection.broker.contents, request.queue
        if isinstance(request, spec.JobsCancel):
            return [spec.JobsCancelOk(contents.cancel_job(queue, request.message_id, vhost=vhost))]
        page = contents.delayed_jobs(
            queue, vhost=vhost, count=min(request.limit, MAX_JOBS),
            after=request.after.decode() or None,
        )  # fmt: skip
        jobs = [(each.due_at or 0, each.properties, each.body) for each in page.messages]
        data = pack_page(jobs, page.next)
        size = min(self._connection.frame_max or MAX_PART, MAX_PART) - PART_OVERHEAD
        *parts, last = (data[start : start + size] for start in range(0, len(data), size))
        return [*map(spec.JobsPart, parts), spec.JobsListOk(last)]
