"""The worker for asyncio programs."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Self

from ...aio.undo import result_of
from ..stopping import signals
from ..waits import first_of
from .base import BaseWorker


class Worker(BaseWorker):
    """A pool of message handlers with retries, dead-lettering and replies, for asyncio.

    A message is acked after its handler has returned and its reply, retry or dead letter is
    confirmed. The worker reconnects by itself. `async with` starts and stops it.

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
        import asyncio

        from minibroker_client import aio

        worker = aio.Worker("memory://", concurrency=8)

        @worker.handler("double", retries=3)
        async def double(number):
            return 2 * number

        async def main():
            async with worker, aio.JobClient("memory://") as rpc:
                return await rpc.call("double", 21)

        assert asyncio.run(main()) == 42
        ```
    """

    _task: asyncio.Task[None]

    async def run(self) -> None:
        """Handle messages until SIGTERM, Ctrl-C, `stop` or cancellation, and then stop gracefully.

        If the broker is unreachable, this waits for it. Use `start` instead in an application that
        handles signals itself.

        If a stuck coroutine still prevents the exit several seconds after a signal's stop timeout,
        the process exits with status 1, without running `atexit` functions.

        Raises:
            AMQPError: The broker rejected the login or a declaration.
            RuntimeError: The worker is already running, has no handlers, or cannot start its child
                processes.
        """
        run = self._register(self._new_run(asyncio.get_running_loop))
        with signals.stop_on_signals(run):
            self._task = asyncio.create_task(run.serve(wait_for_broker=True, on_ready=lambda: None))
            try:
                await result_of(self._task)
            finally:
                await self.stop()
            await signals.others_stopped(run)

    async def start(self) -> None:
        """Start the worker in a background task, and return once it is consuming.

        Raises:
            OSError: The broker is unreachable.
            AMQPError: The backend is unreachable, or the login or a declaration was rejected.
            RuntimeError: The worker is already running, has no handlers, or cannot start its child
                processes.
        """
        run, ready = self._register(self._new_run(asyncio.get_running_loop)), asyncio.Event()
        self._task = asyncio.create_task(run.serve(wait_for_broker=False, on_ready=ready.set))
        try:
            await first_of(ready.wait, partial(result_of, self._task))
        except asyncio.CancelledError:
            await self.stop()
            raise

    async def stop(self, timeout: float | None = None) -> None:  # noqa: ASYNC109 -- for handlers
        """Let the running handlers finish, requeue all other messages, and disconnect.

        This does nothing if the worker is not running. In a handler, it only begins the stop.

        Args:
            timeout: Seconds after which running handlers are cancelled and their messages are
                requeued. Defaults to `stop_timeout`.
        """
        self._stop_from_child(timeout)
        if self._run is not None and self.running:
            self._run.request_stop(timeout)
            if not self._run.is_inside_handler:
                await asyncio.wait([self._task])

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()
