"""Sends the progress of a channel's jobs to the broker, and learns which ones are cancelled.

One request covers all jobs, and none is sent while no job runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from math import inf
from uuid import uuid4

from minibroker.jobs.names import RUNNER_PREFIX
from minibroker.jobs.requests import JobRequest

from ...transport.steps import TRANSPORT_ERRORS
from ..execution.results import Result
from ..handlers.progress import Progress, current_progress
from ..sessions.session import Session

REPORT_INTERVAL = 0.25
"""Seconds between reports."""
VALUES_PER_REPORT = 32
"""Limits a request to half of a default frame."""
RECENT = 0.005
"""A job starts only if it was not cancelled this many seconds ago."""
CANCEL_GRACE = 5.0
"""Seconds after which a cancelled coroutine or child process is interrupted, as by a time limit."""


@dataclass(slots=True, eq=False)
class _Run:
    limit: asyncio.Timeout | None
    """Interrupts the handler, if that is possible."""
    progress: Progress = field(default_factory=Progress)
    reported: str | None = None


class Runs:
    """The jobs of one channel whose handler has `keep` or `schedule`."""

    def __init__(self, session: Session, queue: str, tasks: set[asyncio.Task[None]]) -> None:
        """Choose the channel's name. The worker cancels the `tasks` when it has stopped."""
        self.name = RUNNER_PREFIX + uuid4().hex
        self._requests, self._queue, self._tasks = session.dialect.job_requests(), queue, tasks
        self._loop, self._lock = asyncio.get_running_loop(), asyncio.Lock()
        self._running: dict[int, _Run] = {}
        """By delivery tag."""
        self._cancelled: set[int] = set()
        self._reported_at = -inf
        self._is_reporting = False

    async def is_cancelled(self, tag: int, received: float) -> bool:
        """Return whether a job is cancelled. This asks the broker, unless it has just answered."""
        if received < (recently := self._loop.time() - RECENT):
            async with self._lock:
                if self._reported_at < recently:
                    await self._report()
        return tag in self._cancelled

    async def watch(
        self, tag: int, call: Callable[[], Awaitable[Result]], can_interrupt: bool
    ) -> Result | None:
        """Run a handler, and return its result, or `None` if its job is known to be cancelled."""
        run = self._running[tag] = _Run(asyncio.timeout(None) if can_interrupt else None)
        current_progress.set(run.progress)
        if not self._is_reporting:
            self._is_reporting = True
            self._tasks.add(task := self._loop.create_task(self._report_while_running()))
            task.add_done_callback(self._tasks.discard)
        try:
            if run.limit is None:
                result = await call()
            else:
                async with run.limit:
                    result = await call()
        except TimeoutError:  # the handler's own exceptions are results
            return None
        finally:
            del self._running[tag]
        return None if run.progress.is_cancelled else result

    async def _report_while_running(self) -> None:
        while self._running:
            await asyncio.sleep(REPORT_INTERVAL)
            if self._running:
                async with self._lock:
                    await self._report()
        self._is_reporting = False

    async def _report(self) -> None:
        self._reported_at = self._loop.time()
        latest = [(tag, run, run.progress.text) for tag, run in self._running.items()]
        changed = [(tag, run, text) for tag, run, text in latest if text != run.reported]
        with suppress(*TRANSPORT_ERRORS):  # a lost connection requeues the jobs
            for part in [*batched(changed, VALUES_PER_REPORT, strict=False)] or [()]:
                lines = "\n".join(f"{tag} {text}" for tag, _, text in part)
                request = JobRequest("report", self._queue, self.name, after=lines)
                self._cancelled = set(await self._requests.perform(request))
                for _, run, text in part:
                    run.reported = text
        for tag in self._cancelled & self._running.keys():
            if not (run := self._running[tag]).progress.is_cancelled:
                run.progress.cancel()
                if run.limit is not None:
                    run.limit.reschedule(self._loop.time() + CANCEL_GRACE)
