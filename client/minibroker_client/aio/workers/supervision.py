"""Connects a worker's run to its executor's capacity and to the signals of the process."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any

from minibroker.common.real_time import monotonic

from . import signals
from .running import WorkerRun


class SupervisedRun(WorkerRun):
    """A run that follows its executor's capacity, and whose stop other threads can watch."""

    stop_deadline = inf

    @property
    def has_leftovers(self) -> bool:
        """Whether a handler may still be running after its time limit or the stop's deadline."""
        return self._executor.has_leftovers or self.stop_deadline <= monotonic()

    async def serve(self, wait_for_broker: bool, on_ready: Callable[[], object]) -> None:
        """Handle messages until a stop is requested or an error ends the worker."""
        self._executor.on_capacity = self._set_capacity
        await super().serve(wait_for_broker, on_ready)

    def request_stop(self, timeout: float | None = None) -> None:
        """Begin a graceful stop, and record its deadline."""
        if timeout is not None or not self.is_stopping:
            seconds = self._stop_timeout if timeout is None else timeout
            self.stop_deadline = min(self.stop_deadline, monotonic() + seconds)
        super().request_stop(timeout)

    def stop_on_signals(self) -> Any:
        """Return a context manager in which SIGTERM and SIGINT stop all workers."""
        return signals.stop_on_signals(self)

    def _set_capacity(self, capacity: int) -> None:
        self._scheduler.limit = capacity
        self._scheduler.dispatch()
