"""A blocking client's event loop and connections, in one process."""

from __future__ import annotations

from collections.abc import Coroutine
from queue import Empty
from threading import TIMEOUT_MAX
from typing import Any

from minibroker.common.loop_thread import LoopEndedError, LoopThread

from ..sessions.destination import Url
from .aio import JobClient
from .requests import closed_error

BLOCKED_LOOP_WAIT = 5.0
"""Seconds after a send's timeout at which its caller stops waiting for the loop to enforce it."""
LOOP_IS_BLOCKED = (
    "the message was not confirmed, because the client's background thread is blocked. In a "
    "logging handler, filter out the records of the loggers `minibroker`, `minibroker_client` and "
    "`asyncio`"
)


class LoopClient:
    """An asyncio client in a background thread, which also keeps its connections alive."""

    def __init__(self, url: Url, **options: Any) -> None:
        self.client = JobClient(url, **options)
        self._thread = LoopThread("minibroker-rpc", self.client.close)

    @property
    def is_closed(self) -> bool:
        """Whether closing has begun."""
        return self._thread.is_stopped

    def run[T](self, operation: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        """Run a coroutine of `client` in the loop. `seconds` is the coroutine's own timeout."""
        limit = None if seconds is None else min(seconds + BLOCKED_LOOP_WAIT, TIMEOUT_MAX)
        try:
            return self._thread.call(operation, limit)
        except Empty:
            raise TimeoutError(LOOP_IS_BLOCKED) from None
        except LoopEndedError:
            raise closed_error() from None

    def close(self) -> None:
        """Fail the pending operations, and disconnect. An interrupt ends only the wait for that."""
        if self.client._is_locked_by_caller():
            self._thread.stop()  # it disconnects after this thread has continued
        else:
            self._thread.close()
