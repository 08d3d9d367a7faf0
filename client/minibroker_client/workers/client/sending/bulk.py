"""Reads the bodies of a `send_many` in batches, and reports its progress after a failure."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Self

from minibroker.common.signals import raised_by_signal_handler

from ....exceptions import NotSupported, SendManyError, UnconfirmedJob
from ...messages.outgoing import JobId, JobMessage, OutgoingJob, to_id

BATCH_SIZE = 500
"""The maximum number of jobs in a batch, which is published without yielding to the event loop."""
BATCH_BYTES = 1 << 20
"""The maximum size of a batch before compression. A larger job is sent alone, so that its
rejection, which closes the channel, leaves no other job in doubt.
"""
_END = object()


class BulkSend:
    """The progress of one `send_many`. Its `with` block converts errors to `SendManyError`."""

    def __init__(
        self,
        outgoing: OutgoingJob,
        bodies: object,
        id_of: Callable[[Any], JobId] | None,
        in_transaction: bool = False,
    ) -> None:
        if isinstance(bodies, str | bytes | bytearray | memoryview | Mapping):
            raise TypeError(
                f"bodies must be an iterable of message bodies, got {type(bodies).__name__}: "
                "use `send` for a single message"
            )
        if id_of is not None and not callable(id_of):
            raise TypeError(f"message_id must be a function of the body, got {id_of!r}")
        if id_of is None and outgoing.is_unique:
            raise ValueError("unique= requires message_id=, a function that returns a body's ID")
        self.confirmed: list[str] = []
        """The IDs of the earlier batches."""
        self._outgoing, self._id_of = outgoing, id_of
        self._in_transaction = in_transaction
        """Whether errors from sending pass unchanged. They may have undone the earlier batches."""
        self._jobs: list[JobMessage] = []
        """The current batch, and possibly one more job that did not fit into it."""
        self._size = 0
        self._has_ended = False
        self._read_error: Exception | None = None
        """The error that ends the call once the jobs before it are sent."""
        self._unencoded: list[UnconfirmedJob] = []
        """The body that has caused `_read_error`, if any."""

    def read(self, bodies: Iterator[Any]) -> list[JobMessage]:
        """Return the next batch, or an empty one at the end. The last one must be confirmed."""
        with self._reading():
            while self._has_room():
                self._add(next(bodies, _END))
        return self._batch()

    async def read_async(self, bodies: AsyncIterator[Any] | Iterator[Any]) -> list[JobMessage]:
        """Return the next batch as `read` does, from either kind of iterator."""
        if not isinstance(bodies, AsyncIterator):
            return self.read(bodies)
        with self._reading():
            while self._has_room():
                self._add(await anext(bodies, _END))
        return self._batch()

    @contextmanager
    def _reading(self) -> Iterator[None]:
        rest = [job for job in self._jobs if job.state != "confirmed"]
        self.confirmed += [job.message_id for job in self._jobs if job.state == "confirmed"]
        self._jobs = rest  # no interrupt can separate these two changes
        self._size = sum(job.size for job in self._jobs)
        try:
            yield
        except Exception as error:
            if raised_by_signal_handler(error):
                raise
            self._read_error, self._has_ended = error, True

    def _has_room(self) -> bool:
        return not self._has_ended and len(self._jobs) < BATCH_SIZE and self._size <= BATCH_BYTES

    def _add(self, body: Any) -> None:
        if body is _END:
            self._has_ended = True
            return
        message_id = None
        try:
            if self._id_of is not None:
                message_id = _checked_id(self._id_of(body))
            job = self._outgoing.encode(body, message_id)
        except Exception:
            index = len(self.confirmed) + len(self._jobs)
            self._unencoded = [UnconfirmedJob(index, message_id, body, "unsent")]
            raise
        self._jobs.append(job)
        self._size += job.size

    def _batch(self) -> list[JobMessage]:
        jobs = self._jobs
        return jobs[:-1] if self._size > BATCH_BYTES and len(jobs) > 1 else jobs

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        checks_queue = self._outgoing.is_unique or self._outgoing.priority
        is_unsupported = isinstance(error, NotSupported) and checks_queue and not self.confirmed
        if error is not None and (self._in_transaction or is_unsupported):
            return
        if error is not None and _is_interrupt(error):
            for job in self._jobs:  # the client's thread may still be starting to send them
                job.state = "unknown" if job.state == "unsent" else job.state
            error.__cause__ = error.__cause__ or self._report([error])
        elif errors := [each for each in (self._read_error, error) if isinstance(each, Exception)]:
            cause = errors[0] if len(errors) == 1 else ExceptionGroup("send_many failed", errors)
            raise self._report(errors) from cause

    def _report(self, errors: Sequence[BaseException]) -> SendManyError:
        confirmed, unconfirmed = self.confirmed, []
        for index, job in enumerate(self._jobs, len(confirmed)):
            if job.state == "confirmed":
                confirmed.append(job.message_id)
            else:
                unconfirmed.append(UnconfirmedJob(index, job.message_id, job.source, job.state))
        unconfirmed += self._unencoded
        reasons = "; ".join(f"{type(each).__name__}: {each}" for each in errors)
        return SendManyError(
            f"sending to queue {self._outgoing.queue!r} stopped with {len(confirmed)} confirmed "
            f"and {len(unconfirmed)} unconfirmed messages: {reasons}",
            confirmed,
            unconfirmed,
        )


def _is_interrupt(error: BaseException) -> bool:
    return not isinstance(error, Exception) or raised_by_signal_handler(error)


def _checked_id(message_id: object) -> str:
    if message_id is None or message_id == "":
        raise TypeError(f"message_id must return a non-empty string, got {message_id!r}")
    return message_id if type(message_id) is str else to_id(message_id)
