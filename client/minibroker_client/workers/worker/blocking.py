"""The worker for blocking programs.

It runs the worker's event loop in a background thread, which also keeps the connection alive while
handlers block.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import threading
from concurrent.futures import CancelledError
from contextlib import nullcontext, suppress
from functools import partial
from typing import Self

from minibroker.common import threads
from minibroker.common.green import join_thread
from minibroker.common.real_time import new_event_loop

from ..common import GRACE, POLL_INTERVAL, logger
from ..execution.threads import DaemonExecutor
from ..stopping import signals
from ..stopping.deadlines import StopWatcher
from .base import BaseWorker
from .lifecycle import WorkerRun


class Worker(BaseWorker):
    """A pool of message handlers with retries, dead-lettering and replies.

    A message is acked after its handler has returned and its reply, retry or dead letter is
    confirmed. The worker reconnects by itself. A `with` block starts and stops it.

    Args:
        url: A broker URL, several URLs for failover, or an in-process `Broker`.
        concurrency: The maximum number of handlers that run at once. Defaults to `processes`,
            or to 1.
        stop_timeout: How long running handlers may take to finish during a stop, in seconds.
        processes: Run the handlers in this many child processes, one call at a time in each. The
            children are spawned, so handlers must be defined at the top level of a module.
            They ignore Ctrl-C and SIGTERM, and end with the worker, even if it is killed.
        initializer: A function without arguments that each child process calls before its first
            message, for example to load a model or to configure logging. Requires `processes`.
            It does not count toward a handler's `timeout`. If it fails at the start, `run` and
            `start` raise. If it fails later, the worker keeps trying and is not `healthy`.
        max_jobs_per_child: Replace a child process after this many jobs, for example to free leaked
            memory. Requires `processes`.
        prefetch: How many jobs to fetch ahead of the free slots, to hide network latency. Such a
            job has left its queue, so it cannot be cancelled or overtaken by a higher priority.
        max_wait: How long a received job may wait for a free slot before it is requeued for other
            workers, in seconds. `None` never requeues a waiting job. If this is omitted, a job is
            also requeued after 5 seconds if another worker may be idle.
        **connection_options: Arguments for `aio.connect`, such as `accept`, `ssl` or
            `transport_options`.

    Example:
        ```python
        from minibroker_client import JobClient, Worker

        worker = Worker("memory://", concurrency=8)

        @worker.handler("double", retries=3, backoff=(1, 10, 60))
        def double(number):
            return 2 * number

        with worker, JobClient("memory://") as client:
            assert client.call("double", 21) == 42
        ```
    """

    _thread: WorkerThread | None = None

    def run(self) -> None:
        """Handle messages until SIGTERM, Ctrl-C or `stop`, and then stop gracefully.

        If the broker is unreachable, this waits for it. Signals are handled only if this is the
        main thread. A signal stops every worker of the process, and this waits for all of them.

        Raises:
            AMQPError: The broker rejected the login or a declaration.
            RuntimeError: The worker is already running, has no handlers, or cannot start its child
                processes.
        """
        self._start_and_wait(until_stopped=True)

    def start(self) -> None:
        """Start the worker in a background thread, and return once it is consuming.

        Raises:
            OSError: The broker is unreachable.
            AMQPError: The backend is unreachable, or the login or a declaration was rejected.
            RuntimeError: The worker is already running, has no handlers, or cannot start its child
                processes.
        """
        self._start_and_wait(until_stopped=False)

    def _start_and_wait(self, until_stopped: bool) -> None:
        # asyncio imports and logs for a new loop, so an interrupt could leak a global lock.
        run = self._new_run(partial(threads.call, "minibroker-setup", new_event_loop))
        thread = WorkerThread(run, wait_for_broker=until_stopped)
        try:
            self._thread = thread
            self._register(run)
            with signals.stop_on_signals(run) if until_stopped else nullcontext():
                thread.start_and_wait(thread.ended if until_stopped else thread.ready)
        except BaseException:
            thread.abort()
            raise

    def stop(self, timeout: float | None = None) -> None:
        """Let the running handlers finish, requeue all other messages, and disconnect.

        Any thread may call this. It does nothing if the worker is not running. In a handler, it
        only begins the stop.

        Args:
            timeout: Seconds after which the messages of running handlers are requeued too. Their
                threads continue, but do not keep the process alive. Defaults to `stop_timeout`.
                With a frozen broker, disconnecting can take about 12 seconds more.
        """
        self._stop_from_child(timeout)
        if self._run is not None:
            try:
                self._run.request_stop(timeout)
            except BaseException:  # an interrupt must not leave the worker half stopped
                self._run.request_stop(timeout)
                raise
            thread = self._thread
            if thread is not None and thread.is_alive() and not self._run.is_blocked_by_caller:
                thread.join()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


class WorkerThread:
    """The thread that runs a worker's event loop."""

    def __init__(self, run: WorkerRun, wait_for_broker: bool) -> None:
        # Not a subclass: its `join` would hang if gevent patches `Thread` after this import.
        self._thread = threading.Thread(target=self._run, name="minibroker-worker", daemon=True)
        self._pid = os.getpid()
        self._worker_run, self._wait_for_broker = run, wait_for_broker
        self._error: BaseException | None = None
        self.ready, self.ended = threads.Latch(), threads.Latch()

    def is_alive(self) -> bool:
        """Return whether the thread is serving. An interrupt can corrupt `Thread.is_alive`."""
        return self._thread.ident is not None and not self.ended.is_set and self._pid == os.getpid()

    def _run(self) -> None:
        """Serve, and then close the loop, which an abandoned handler can delay indefinitely."""
        self._worker_run.loop.set_default_executor(DaemonExecutor())
        try:
            with asyncio.Runner(loop_factory=lambda: self._worker_run.loop) as runner:
                try:
                    runner.run(self._worker_run.serve(self._wait_for_broker, self._on_ready))
                except BaseException as error:  # noqa: BLE001 -- raised by `start_and_wait`
                    self._error = error
                    if self.ready.is_set and not self._wait_for_broker:  # `start` has returned
                        logger.exception("the worker has stopped because of an error")
                    runner.close()  # here, the cancelled jobs can inspect the error
        finally:
            atexit.unregister(self._before_exit)
            self.ready.set()
            self.ended.set()
            self._worker_run.stop_flag.set()

    def _on_ready(self) -> None:
        atexit.register(self._before_exit)
        self.ready.set()

    def _before_exit(self) -> None:
        run = self._worker_run
        if self.is_alive() and not run.is_stopping:  # the thread is dead in a forked child
            with suppress(TimeoutError, CancelledError):
                asyncio.run_coroutine_threadsafe(run.before_exit(), run.loop).result(GRACE)

    def join(self, timeout: float | None = None) -> None:
        """Wait for the thread, but not for a handler that outlasts the stop timeout."""
        if timeout is not None or self._wait(self.ended):
            # Limited, because a signal handler may have interrupted another `join`.
            join_thread(self._thread, GRACE if timeout is None else timeout)

    def start_and_wait(self, event: threads.Latch) -> None:
        """Start the thread, wait for `ready` or `ended`, and raise the worker's error."""
        threads.start(self._thread)
        if event is self.ended:
            self._worker_run.stop_flag.wait()
        self._wait(event)
        if self._error is not None:
            raise self._error

    def abort(self) -> None:
        """End the run after an exception, whether or not the thread has started."""
        if self._thread.ident is None:
            self._worker_run.finished = True
            self._worker_run.loop.close()
        elif self._error is None:
            self._worker_run.request_stop()
            self.join()

    def _wait(self, event: threads.Latch) -> bool:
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
