"""The thread in which a blocking worker runs its event loop."""

from __future__ import annotations

import asyncio
import threading

from .running import WorkerRun

SIGNAL_CHECK_INTERVAL = 0.5
"""Seconds between checks for a signal, which does not interrupt a wait on Windows."""


class WorkerThread(threading.Thread):
    """The thread that runs a worker's event loop."""

    def __init__(self, run: WorkerRun, wait_for_broker: bool) -> None:
        super().__init__(name="minibroker-worker", daemon=True)
        self._worker_run, self._wait_for_broker = run, wait_for_broker
        self._error: BaseException | None = None
        self.ready, self.ended = threading.Event(), threading.Event()

    def run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: self._worker_run.loop) as runner:
                runner.run(self._worker_run.serve(self._wait_for_broker, self.ready.set))
        except BaseException as error:  # noqa: BLE001 -- raised by `start_and_wait`
            self._error = error
        self.ready.set()
        self.ended.set()

    def start_and_wait(self, event: threading.Event) -> None:
        self.start()
        try:
            while not event.wait(SIGNAL_CHECK_INTERVAL):
                pass
        except BaseException:
            self._worker_run.request_stop()
            self.join()
            raise
        if self._error is not None:
            raise self._error
