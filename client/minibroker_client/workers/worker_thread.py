"""The thread in which a blocking worker runs its event loop."""

from __future__ import annotations

import asyncio
import atexit
import threading
from concurrent.futures import CancelledError
from contextlib import suppress

from .common import GRACE, POLL_INTERVAL, logger
from .execution.threads import DaemonExecutor
from .running import WorkerRun
from .stop_deadlines import StopWatcher


class WorkerThread:
    """The thread that runs a worker's event loop."""

    def __init__(self, run: WorkerRun, wait_for_broker: bool) -> None:
        # Not a subclass: its `join` would hang if gevent patches `Thread` after this import.
        self._thread = threading.Thread(target=self._run, name="minibroker-worker", daemon=True)
        self.is_alive = self._thread.is_alive
        self._worker_run, self._wait_for_broker = run, wait_for_broker
        self._error: BaseException | None = None
        self.ready, self.ended = threading.Event(), threading.Event()

    def _run(self) -> None:
        """Serve, and then close the loop, which an abandoned handler can delay indefinitely."""
        self._worker_run.loop.set_default_executor(DaemonExecutor())
        try:
            with asyncio.Runner(loop_factory=lambda: self._worker_run.loop) as runner:
                try:
                    runner.run(self._worker_run.serve(self._wait_for_broker, self._on_ready))
                except BaseException as error:  # noqa: BLE001 -- raised by `start_and_wait`
                    self._error = error
                    runner.close()  # here, the cancelled jobs can inspect the error
        finally:
            atexit.unregister(self._before_exit)
            self.ready.set()
            self.ended.set()
            self._worker_run.stop_flag.set()

    def _on_ready(self) -> None:
        atexit.register(self._before_exit)  # only now, so that it precedes the transport's handler
        self.ready.set()

    def _before_exit(self) -> None:
        run = self._worker_run
        if self.is_alive() and not run.is_stopping:  # the thread is dead in a forked child
            with suppress(TimeoutError, CancelledError):
                asyncio.run_coroutine_threadsafe(run.before_exit(), run.loop).result(GRACE)

    def join(self, timeout: float | None = None) -> None:
        """Wait for the thread, but not for a handler that outlasts the stop timeout."""
        if timeout is not None or self._wait(self.ended):
            self._thread.join(timeout)

    def start_and_wait(self, event: threading.Event) -> None:
        """Start the thread, wait for `ready` or `ended`, and raise the worker's error."""
        self._thread.start()
        try:
            if event is self.ended:
                self._worker_run.stop_flag.wait()
            self._wait(event)
        except BaseException:
            self._worker_run.request_stop()
            self.join()
            raise
        if self._error is not None:
            raise self._error

    def _wait(self, event: threading.Event) -> bool:
        watcher = StopWatcher(self._worker_run)
        while not event.wait(POLL_INTERVAL):  # on Windows, a signal does not interrupt a wait
            if watcher.is_stuck():
                if not self._worker_run.finished:
                    logger.error(
                        "a coroutine is blocking the worker's event loop after the stop timeout. "
                        "Unacked messages are requeued when it returns or the process exits"
                    )
                return False
        return True
