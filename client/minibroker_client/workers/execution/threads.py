"""The threads on which blocking handlers run."""

from __future__ import annotations

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

from minibroker.common.green import new_queue

from ...aio.async_message import IncomingMessage
from ..handlers.handler import Handler
from .django_connections import call_handler, close_all, return_pooled
from .executor import argument_for
from .results import Result, Success

type Jobs = SimpleQueue[Callable[[], None] | None]
DEFAULT_EXECUTOR_THREADS = min(32, (os.cpu_count() or 1) + 4)
"""The same limit as that of asyncio's default executor."""


class HandlerThreads:
    """A pool that grows to one daemon thread per concurrent call.

    Python joins the threads of a `ThreadPoolExecutor` at exit, so a stuck handler would keep the
    process alive after the stop timeout.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: Jobs = new_queue()
        self._results: deque[tuple[asyncio.Future[Result], Result]] = deque()
        self._wakeup_scheduled = False
        self._threads = self._busy = 0
        self._one_exited = asyncio.Event()

    def submit(self, handler: Handler, message: IncomingMessage) -> asyncio.Future[Result]:
        """Run a handler on a thread, with the task's context variables."""
        if self._busy == self._threads:
            _start_thread(f"minibroker-handler-{self._threads + 1}", self._jobs, self._exit)
            self._threads += 1
        self._busy += 1
        future: asyncio.Future[Result] = self._loop.create_future()
        in_context: Any = copy_context().run
        self._jobs.put(partial(in_context, self._run, future, handler, message))
        return future

    def close(self) -> None:
        """Make each thread exit after its current call."""
        self._jobs.put(None)

    async def wait_closed(self) -> None:
        """Wait until the idle threads have closed their database connections."""
        while self._threads > self._busy:
            self._one_exited.clear()
            await self._one_exited.wait()

    def _exit(self) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._on_exited)

    def _on_exited(self) -> None:
        self._threads -= 1
        self._one_exited.set()

    def _run(
        self, future: asyncio.Future[Result], handler: Handler, message: IncomingMessage
    ) -> None:
        result: Result
        try:  # a validator may block or use Django, so the body is decoded here too
            result = Success(call_handler(_decode_and_call, handler, message))
        except BaseException as error:  # noqa: BLE001 -- includes `sys.exit`
            result = handler.errors.describe(error)
        return_pooled()
        self._results.append((future, result))
        del future, result  # the error's traceback refers to this frame
        if not self._wakeup_scheduled:  # waking the loop is a system call, so results share one
            self._wakeup_scheduled = True
            with suppress(RuntimeError):  # the loop was closed after the stop timeout
                self._loop.call_soon_threadsafe(self._complete)

    def _complete(self) -> None:
        self._wakeup_scheduled = False
        while self._results:
            future, result = self._results.popleft()
            self._busy -= 1
            if not future.done():
                future.set_result(result)


def _decode_and_call(handler: Handler, message: IncomingMessage) -> Any:
    return handler.function(argument_for(handler, message))


class DaemonExecutor(ThreadPoolExecutor):
    """An event loop's executor for `asyncio.to_thread`, which does not keep the process alive.

    It inherits only because `set_default_executor` accepts no other class.
    """

    def __init__(self) -> None:
        super().__init__()
        self._jobs: Jobs = new_queue()
        self._daemons: list[threading.Thread] = []

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """Schedule a call. Only the event loop's thread may do so."""
        if len(self._daemons) < DEFAULT_EXECUTOR_THREADS:
            self._daemons.append(_start_thread("minibroker-to-thread", self._jobs))
        future: Future[Any] = Future()
        self._jobs.put(partial(_resolve, future, partial(fn, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Make the threads exit after the scheduled calls."""
        self._jobs.put(None)
        if wait:
            for thread in self._daemons:
                thread.join()


def _resolve(future: Future[Any], function: Callable[[], Any]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 -- raised by the future
            future.set_exception(error)
            del future  # the error's traceback refers to this frame
        return_pooled()


def _start_thread(
    name: str, jobs: Jobs, on_exit: Callable[[], None] = lambda: None
) -> threading.Thread:
    thread = threading.Thread(target=_work, args=[jobs, on_exit], name=name, daemon=True)
    thread.start()
    return thread


def _work(jobs: Jobs, on_exit: Callable[[], None]) -> None:
    while (job := jobs.get()) is not None:
        job()
        del job  # an idle thread must not retain a message
    jobs.put(None)  # for the next thread
    close_all()
    on_exit()
