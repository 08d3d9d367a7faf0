"""The threads on which blocking handlers run."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from queue import SimpleQueue
from typing import Any, TypeAlias

Result: TypeAlias = tuple[Any, BaseException | None]
"""A function's return value and its exception."""


class HandlerThreads:
    """A pool that grows to one daemon thread per concurrent call.

    Python joins the threads of a `ThreadPoolExecutor` at exit, so a stuck handler would keep the
    process alive after the stop timeout.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._results: deque[tuple[asyncio.Future[Result], Result]] = deque()
        self._wakeup_scheduled = False
        self._threads = self._busy = 0

    async def call(self, function: Callable[[Any], Any], argument: Any) -> Any:
        """Call a function on a thread, with the task's context variables."""
        if self._busy == self._threads:
            name = f"minibroker-handler-{self._threads + 1}"
            threading.Thread(target=self._work, name=name, daemon=True).start()
            self._threads += 1
        self._busy += 1
        future: asyncio.Future[Result] = self._loop.create_future()
        context = copy_context()
        self._jobs.put(lambda: context.run(self._run, future, function, argument))
        value, error = await future
        if error is not None:
            raise error
        return value

    def close(self) -> None:
        """Make each thread exit after its current call."""
        for _ in range(self._threads):
            self._jobs.put(None)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()
            del job  # an idle thread must not retain a message

    def _run(
        self, future: asyncio.Future[Result], function: Callable[[Any], Any], argument: Any
    ) -> None:
        try:
            result: Result = function(argument), None
        except BaseException as error:  # noqa: BLE001 -- raised by `call`
            result = None, error
        self._results.append((future, result))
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
