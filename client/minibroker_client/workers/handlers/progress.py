"""`progress`, by which a handler reports on its job and learns that it is cancelled."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from ...exceptions import JobCancelled
from ..common import current_run

MAX_PROGRESS_SIZE = 2000
NOT_TRACKED = "progress() requires a handler with keep= or schedule=, and without batch="


class Progress:
    """The state that a running handler shares with its worker. Any thread may use it."""

    text: str | None = None
    """The latest value, as JSON."""
    is_cancelled = False
    on_cancel: Callable[[], object] | None = None
    """Notifies the child process in which the handler runs."""

    def set(self, text: str) -> None:
        """Record a value, or raise `JobCancelled`."""
        if self.is_cancelled:
            raise JobCancelled("the job has been cancelled")
        self.text = text

    def cancel(self) -> None:
        """Make the handler's next call of `progress` raise."""
        self.is_cancelled = True
        if self.on_cancel is not None:
            self.on_cancel()


current_progress: ContextVar[Progress | None] = ContextVar("current_progress", default=None)


def progress(value: Any) -> None:
    """Set the running job's `JobInfo.progress`, and raise `JobCancelled` if the job is cancelled.

    This does not wait for the broker: the worker exchanges both four times per second. The job is
    found through a context variable. Outside a job, as in a handler's unit test, this does nothing.

    Args:
        value: Any JSON value of up to 2,000 bytes, such as `40` or `{"page": 3}`.

    Raises:
        JobCancelled: `JobClient.cancel` has removed the job.
        RuntimeError: The handler has neither `keep` nor `schedule`, or has `batch`.
        TypeError: The value is not JSON.
        ValueError: The value is too large, or contains NaN or infinity.
    """
    if len(text := json.dumps(value, allow_nan=False)) > MAX_PROGRESS_SIZE:
        raise ValueError(f"progress must be at most {MAX_PROGRESS_SIZE} bytes, got {len(text)}")
    if (current := current_progress.get()) is not None:
        current.set(text)
    elif current_run.get() is not None:
        raise RuntimeError(NOT_TRACKED)
