"""The asyncio client's methods that list and change a queue's jobs."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncIterator

from minibroker.jobs.requests import JobState

from ....queue import Queue
from ...messages.outgoing import JobId
from ..connections.base import Connections
from .job_info import DelayedJob, JobInfo
from .operations import JobPages, States, change_job, count_jobs, find_job, purge_jobs


class JobControl:
    """The part of `aio.JobClient` that sends job requests."""

    @abstractmethod
    def _connections(self) -> Connections:
        """Return the client's connections in the running event loop."""

    async def jobs(
        self,
        queue: str | Queue,
        state: States = None,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> AsyncIterator[JobInfo]:
        """Iterate over a queue's jobs: the delayed, ready, running, retrying, done and failed ones.

        Jobs are fetched in pages. A list of more than 100 is not a snapshot, so a job that changes
        its state meanwhile can be missing or appear twice.

        Args:
            queue: The queue that the jobs were sent to.
            state: List only the jobs in this state, or in these states.
            timeout: Maximum time to connect and to fetch one page, in seconds.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user may not read the queue, or `QUEUE.dead` for failed jobs.
        """
        pages = JobPages(JobInfo, queue, state, timeout)
        while pages.has_more:
            for job in await pages.fetch(self._connections()):
                yield job

    async def job(
        self,
        queue: str | Queue,
        message_id: JobId,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> JobInfo | None:
        """Return the job with an ID, or `None` if there is none.

        A job that has succeeded is gone, unless its handler has `keep`. If several jobs have this
        ID, the result is the one whose state `jobs` lists first.

        Args:
            queue: The queue that the job was sent to.
            message_id: The ID that `send` returned.
            timeout: Maximum time to connect and to wait for the broker, in seconds.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user may not read the queue and `QUEUE.dead`.
            ValueError: The ID is empty.
        """
        return await find_job(self._connections(), queue, message_id, timeout)

    async def delayed_jobs(
        self,
        queue: str | Queue,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> AsyncIterator[DelayedJob]:
        """Iterate over the jobs that were sent with a `delay` and are not in their queue yet.

        The earliest job comes first. Jobs are fetched in pages, so the result is not a snapshot.
        On a test broker, each page reads all delay queues, and a job can appear twice.

        Args:
            queue: The queue that the jobs were sent to.
            timeout: Maximum time to connect and to fetch one page, in seconds.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user lacks the read permission for the queue.
        """
        pages = JobPages(DelayedJob, queue, "delayed", timeout)
        while pages.has_more:
            for job in await pages.fetch(self._connections()):
                yield job

    async def job_counts(
        self,
        queue: str | Queue,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> dict[JobState, int]:
        """Return the number of a queue's jobs in each state, without reading any job.

        `"done"` is listed once a worker with `keep` has started. Until then, looking it up gives 0.

        Args:
            queue: The queue that the jobs were sent to.
            timeout: Maximum time to connect and to wait for the broker, in seconds.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user lacks the read permission for the queue.
        """
        return await count_jobs(self._connections(), queue, timeout)

    async def cancel(
        self,
        queue: str | Queue,
        message_id: JobId,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> bool:
        """Remove a job that is delayed, ready in its queue, or waiting for a retry.

        If its handler has `keep` or `schedule`, a running job is removed too. Its `progress` then
        raises `JobCancelled`, and its result or retry is dropped. If several jobs have this ID, all
        of them are removed. The removal is stored before this returns.

        A broker restart or a lost connection requeues the running jobs. Such a job can be cancelled
        although its earlier run continues.

        Args:
            queue: The queue that the job was sent to.
            message_id: The ID that `send` returned.
            timeout: Maximum time to connect and to wait for the broker, in seconds.

        Returns:
            `True` if the job was removed. `False` if there is no such job, or if a consumer has one
            that cannot be cancelled. That job then keeps its retries. `False` also for the next
            run of a schedule.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user lacks the read permission for the queue.
            TimeoutError: The timeout expired first. The job may still be removed.
            ConnectionLost: The call was interrupted. The job may have been removed.
        """
        return await change_job(self._connections(), "cancel", queue, message_id, timeout)

    async def retry(
        self,
        queue: str | Queue,
        message_id: JobId,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> bool:
        """Return a failed job to the end of its queue, where it gets all of its retries again.

        If several failed jobs have this ID, the oldest one is retried. An empty ID selects the
        oldest one that has no ID.

        Args:
            queue: The queue that the job was sent to.
            message_id: The ID that `send` returned.
            timeout: Maximum time to connect and to wait for the broker, in seconds.

        Returns:
            `True` once the change is stored. `False` if no failed job has this ID.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user may not read the queue and `QUEUE.dead`, or may not publish.
            PreconditionFailed: The queue is full or missing, or the message is another queue's dead
                letter. The job remains failed.
            ConnectionLost: The call was interrupted. The job may have been retried.
        """
        return await change_job(self._connections(), "retry", queue, message_id, timeout)

    async def discard(
        self,
        queue: str | Queue,
        message_id: JobId,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> bool:
        """Delete a failed job. If several have this ID, the oldest one is deleted.

        Args:
            queue: The queue that the job was sent to.
            message_id: The ID that `send` returned.
            timeout: Maximum time to connect and to wait for the broker, in seconds.

        Returns:
            `True` once the change is stored. `False` if no failed job has this ID.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user may not read the queue and `QUEUE.dead`.
            ConnectionLost: The call was interrupted. The job may have been deleted.
        """
        return await change_job(self._connections(), "discard", queue, message_id, timeout)

    async def purge(
        self,
        queue: str | Queue,
        state: States = None,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
    ) -> int:
        """Delete all of a queue's waiting jobs: the delayed, ready and retrying ones.

        A schedule's run is kept, and so are other queues' dead letters in `QUEUE.dead`.

        Args:
            queue: The queue that the jobs were sent to.
            state: Delete the jobs in this state or these states instead, such as `"done"`.
                Running jobs cannot be purged.
            timeout: Maximum time to connect and to wait for the broker, in seconds.

        Returns:
            The number of deleted jobs, once the change is stored. If the request was repeated
            after a lost connection, this counts only the repetition.

        Raises:
            NotSupported: The URL leads to neither a compatible MiniBroker nor PostgreSQL.
            AccessRefused: The user may not read the queue, or `QUEUE.dead` for failed jobs.
            ConnectionLost: The call was interrupted. The jobs may have been deleted.
        """
        return await purge_jobs(self._connections(), queue, state, timeout)
