"""The job requests of both clients. Their public methods document the arguments and errors."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from minibroker.jobs.requests import STATES, WAITING, JobRequest, JobState, Operation, parse_states

from ....exceptions import ConnectionLost, ResourceLocked
from ....queue import Queue
from ...messages.outgoing import JobId, to_id
from ..arguments import check_timeout, name_of
from ..connections.base import Connections
from ..requests import RequestSession
from .job_info import JobInfo

type States = JobState | Iterable[JobState] | None
FIRST_PAGE_SIZE, MAX_PAGE_SIZE = 100, 4000


async def find_job(
    connections: Connections, queue: str | Queue, message_id: JobId, seconds: float | None
) -> JobInfo | None:
    """Return the job with an ID, or `None` if there is none."""
    pages = JobPages(JobInfo, queue, None, seconds, _checked_id(message_id))
    return next(iter(await pages.fetch(connections)), None)


async def count_jobs(
    connections: Connections, queue: str | Queue, seconds: float | None
) -> JobCounts:
    """Return the number of a queue's jobs in each state."""
    return JobCounts(await _perform(connections, JobRequest("count", name_of(queue)), seconds))


async def change_job(
    connections: Connections,
    operation: Operation,
    queue: str | Queue,
    message_id: JobId,
    seconds: float | None,
) -> bool:
    """Cancel, retry or discard a job, and return whether there was one."""
    # Deleting the wrong job cannot be undone.
    job = "" if (operation, message_id) == ("retry", "") else _checked_id(message_id)
    return bool(await _perform(connections, JobRequest(operation, name_of(queue), job), seconds))


async def purge_jobs(
    connections: Connections, queue: str | Queue, state: States, seconds: float | None
) -> int:
    """Delete a queue's jobs in the given states, or its waiting ones, and return their number."""
    request = JobRequest("purge", name_of(queue), states=parse_states(state, WAITING))
    return int(await _perform(connections, request, seconds))


async def _perform(connections: Connections, request: JobRequest, seconds: float | None) -> Any:
    """Send a request, again after each connection error, for at most `seconds`."""
    check_timeout(seconds)
    attempts = 0

    async def attempt(session: RequestSession) -> Any:
        nonlocal attempts
        attempts += 1
        try:
            return await session.dialect.job_requests().perform(request)
        except ResourceLocked:
            attempts -= 1  # it has changed nothing
            raise

    jobs = f"job {request.message_id!r}" if request.message_id else "the jobs"
    subject = f"the request to {request.operation} {jobs} in queue {request.queue!r}"
    result = await connections.job_requests().perform(
        attempt, seconds, f"{subject} was not confirmed", needs_id_lock=True
    )
    if attempts > 1 and not result:
        raise ConnectionLost(f"{subject} was interrupted, and may have succeeded")
    return result


def _checked_id(message_id: object) -> str:
    with suppress(TypeError):
        if text := to_id(message_id):
            return text
    raise ValueError(f"message_id must be the ID that send returned, got {message_id!r}")


class JobCounts(dict[JobState, int]):
    """The counts by state. A sender may ask for `"done"` before any worker has started."""

    def __missing__(self, state: JobState) -> int:
        if state != "done":
            raise KeyError(state)
        return 0


class JobPages[J: JobInfo]:
    """The progress of one listing. Later pages are larger, to save requests."""

    def __init__(
        self,
        kind: type[J],
        queue: str | Queue,
        state: States,
        seconds: float | None,
        message_id: str = "",
    ) -> None:
        check_timeout(seconds)
        self.has_more, self._kind, self._seconds = True, kind, seconds
        states = parse_states(state, STATES)
        self._request = JobRequest("list", name_of(queue), message_id, states, FIRST_PAGE_SIZE)

    async def fetch(self, connections: Connections) -> list[J]:
        """Return the next page."""
        failure = f"the jobs of queue {self._request.queue!r} were not listed"
        return await connections.job_requests().perform(self._attempt, self._seconds, failure)

    async def _attempt(self, session: RequestSession) -> list[J]:
        request = self._request
        jobs, after = await session.dialect.job_requests().perform(request)
        self.has_more = after is not None
        self._request = replace(request, count=min(4 * request.count, MAX_PAGE_SIZE), after=after)
        return [self._kind(request.queue, each, session.accept) for each in jobs]
