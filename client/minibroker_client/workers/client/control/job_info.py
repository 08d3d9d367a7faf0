"""The records of a queue's jobs, as a client lists them."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any, cast

from minibroker.common.unix_time import EPOCH
from minibroker.jobs.headers import Failures, read_progress
from minibroker.jobs.requests import JobState
from minibroker.wire.job_pages import ListedJob

from ....dead_lettering.headers import application_headers
from ....exceptions import SerializationError
from ....message import ReceivedMessage
from ...messages.bodies import decode


class JobInfo:
    """A job at the time at which `JobClient.jobs` listed it."""

    def __init__(self, _queue: str, _listed: ListedJob, _accept: Collection[str] | None) -> None:
        self._due, properties, body, state, progress = _listed
        sent = SimpleNamespace(exchange="", routing_key="", properties=properties, body=body)
        delivery = SimpleNamespace(tag=0, redelivered=False, message=sent, consumer=None)
        self._message = ReceivedMessage(delivery, None, _accept)  # type: ignore[arg-type]  # never settled
        self._raw_body = body
        failures = Failures.read(_queue, state, properties.headers)
        self.message_id: str = properties.message_id or ""
        """The ID to pass to `cancel`, `retry` or `discard`. If the message has none, it is empty,
        which only `retry` accepts.
        """
        self.state: JobState = cast("JobState", state)
        """`"delayed"`, `"ready"`, `"running"`, `"retrying"`, `"done"` or `"failed"`."""
        self.attempts: int = failures.attempts
        """The number of attempts that have failed. `JobClient.retry` resets it."""
        self.error: str | None = failures.error
        """The last exception, such as `"OSError: the disk is full"`, if an attempt has failed."""
        self.traceback: str | None = failures.traceback
        """The end of the traceback with which the job has entered the state `"failed"`."""
        self.progress: Any = read_progress(progress)
        """The latest value that a running job has passed to `progress`. Else `None`."""

    @property
    def due(self) -> datetime | None:
        """The time at which a delayed or retrying job enters its queue, in UTC. Else `None`."""
        return None if self._due is None else EPOCH + timedelta(milliseconds=self._due)

    @property
    def body(self) -> Any:
        """The decoded body, or its bytes if it cannot be decoded. `None` once the job is done."""
        return None if self.state == "done" else self._decode()

    @property
    def result(self) -> Any:
        """The handler's return value if the job is done, decoded like `body`. Else `None`."""
        return self._decode() if self.state == "done" else None

    def _decode(self) -> Any:
        try:
            return decode(self._message)
        except SerializationError:
            return self._raw_body

    @property
    def headers(self) -> dict[str, Any]:
        """The application headers."""
        headers = application_headers(self._message.headers)
        headers.pop("x-delay", None)
        return headers

    def __repr__(self) -> str:
        due = "" if self.due is None else f" due {self.due.isoformat()}"
        return f"<JobInfo {self.message_id!r} {self.state}{due}>"


class DelayedJob(JobInfo):
    """A job that waits for its due time, as listed by `JobClient.delayed_jobs`."""

    @property
    def due(self) -> datetime:
        """The time at which the job enters its queue, in UTC and by the broker's clock."""
        return cast("datetime", super().due)

    @property
    def body(self) -> Any:
        """The decoded body. Raises the error that a worker would get if it cannot be decoded."""
        return decode(self._message)

    def __repr__(self) -> str:
        return f"<DelayedJob {self.message_id!r} due {self.due.isoformat()}>"
