"""A blocking client's connections to a broker on this machine, in one process."""

from __future__ import annotations

import _thread
import os
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import finalize

from minibroker.common import threads

from ....serialization import prepare_accept_content
from ....settings.entry_points import WORKER
from ...sessions.destination import Url
from ..control.aio import JobControl
from ..requests import JOB_TIMEOUT_REASON, SEND_TIMEOUT_REASON, check_reachable
from ..sending.sender import JobSender
from .caller import CallerRequests, is_inside_operation


class CallerClient(JobControl):
    """The sends and job requests of `aio.JobClient`, as coroutines that never suspend."""

    def __init__(self, url: Url, accept: Iterable[str] | None = None, **arguments: Any) -> None:
        (place,), options, settings = WORKER.resolve(url, **arguments)
        check_reachable(place)
        self.is_shared, self.is_closed = place.is_shared_directory, False
        connection = partial(
            CallerRequests, place, options, settings, prepare_accept_content(accept)
        )
        self._sends, self._jobs = connection(SEND_TIMEOUT_REASON), connection(JOB_TIMEOUT_REASON)
        """Separate, because a server does not read from a blocked sender's connection."""
        self._latest_sender = JobSender(self._sends)
        self._send = self._latest_sender.send
        self._close = partial(_close_all, os.getpid(), self._sends, self._jobs)
        # A finalizer can run while its thread holds any lock.
        self._finalizer = finalize(self, _in_new_thread, self._close)
        self._finalizer.atexit = False

    def _sender(self) -> JobSender[CallerRequests]:
        return self._latest_sender

    def _job_requests(self) -> CallerRequests:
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
