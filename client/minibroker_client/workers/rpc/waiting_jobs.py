"""Lists and cancels the jobs that wait in a broker."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any

from minibroker.common.unix_time import EPOCH
from minibroker.wire.job_pages import ListedJob

from ...aio.async_message import IncomingMessage
from ...exceptions import ConnectionLost
from ..bodies import decode
from ..outcomes import application_headers
from ..sessions import Session
from .requests import Requests

FIRST_PAGE_SIZE, MAX_PAGE_SIZE = 100, 4000


class DelayedJob:
    """A job that waits for its due time, as listed by `RpcClient.delayed_jobs`."""

    def __init__(self, _listed: ListedJob, _accept: Collection[str] | None) -> None:
        due, properties, body = _listed
        sent = SimpleNamespace(exchange="", routing_key="", properties=properties, body=body)
        delivery = SimpleNamespace(tag=0, redelivered=False, message=sent, consumer=None)
        self._message = IncomingMessage(delivery, None, _accept)  # type: ignore[arg-type]  # never settled
        self.message_id: str = properties.message_id or ""
        """The ID to pass to `RpcClient.cancel`."""
        self.due: datetime = EPOCH + timedelta(milliseconds=due)
        """The time at which the job enters its queue, in UTC and by the broker's clock."""

    @property
    def body(self) -> Any:
        """The decoded body. Raises the error that a worker would get if it cannot be decoded."""
        return decode(self._message)

    @property
    def headers(self) -> dict[str, Any]:
        """The application headers."""
        headers = application_headers(self._message.headers)
        headers.pop("x-delay", None)
        return headers

    def __repr__(self) -> str:
        return f"<DelayedJob {self.message_id!r} due {self.due.isoformat()}>"


async def cancel_job(
    requests: Requests, queue: str, message_id: str, seconds: float | None
) -> bool:
    """Cancel a job, again after each connection error, for at most `seconds`."""
    attempts = 0

    async def attempt(session: Session) -> bool:
        nonlocal attempts
        attempts += 1
        return await session.dialect.job_requests().cancel(queue, message_id)

    subject = f"the cancellation of job {message_id!r} in queue {queue!r}"
    is_cancelled = await requests.perform(attempt, seconds, f"{subject} was not confirmed")
    if attempts > 1 and not is_cancelled:
        raise ConnectionLost(f"{subject} was interrupted, and may have succeeded")
    return is_cancelled


class JobPages:
    """The progress of one listing. Later pages are larger, to save requests."""

    def __init__(self, queue: str, seconds: float | None) -> None:
        self.has_more = True
        self._queue, self._seconds = queue, seconds
        self._size = FIRST_PAGE_SIZE
        self._after: str | None = None

    async def fetch(self, requests: Requests) -> list[DelayedJob]:
        """Return the next page."""
        failure = f"the delayed jobs of queue {self._queue!r} were not listed"
        return await requests.perform(self._attempt, self._seconds, failure)

    async def _attempt(self, session: Session) -> list[DelayedJob]:
        jobs, self._after = await session.dialect.job_requests().page(
            self._queue, self._size, self._after
        )
        self.has_more, self._size = self._after is not None, min(4 * self._size, MAX_PAGE_SIZE)
        return [DelayedJob(each, session.connection._accept) for each in jobs]
