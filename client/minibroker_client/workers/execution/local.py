"""Runs handlers in the worker's own process."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from ...aio.async_message import IncomingMessage
from ...aio.undo import result_of
from ..handlers import Handler
from ..sessions import logger
from .executor import Executor, argument_for
from .results import Result, awaited, completed, time_limit_error
from .threads import HandlerThreads

CANCEL_GRACE = 1.0
"""Seconds that a cancelled coroutine has for its clean-up, before it is abandoned."""
MIN_ABANDONED_LIMIT = 8
"""The limit for abandoned calls, unless the worker's concurrency is higher."""


class LocalExecutor(Executor):
    """Runs coroutine functions in the event loop, and plain functions on threads.

    A call that continues after its time limit is abandoned. While too many abandoned calls are
    running, the capacity is 0, which leaves the messages to other workers.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, concurrency: int) -> None:
        self._loop, self._concurrency = loop, concurrency
        self._threads = HandlerThreads(loop)
        self._abandoned: set[asyncio.Future[Result]] = set()
        self._max_abandoned = max(concurrency, MIN_ABANDONED_LIMIT)

    @property
    def healthy(self) -> bool:
        """Whether the number of abandoned calls is below its limit."""
        return len(self._abandoned) < self._max_abandoned

    async def start(self) -> None:
        """Do nothing, because threads are started on demand."""

    async def call(self, handler: Handler, message: IncomingMessage) -> Any:
        """Decode a message, run its handler, and return the result or raise the failure."""
        undecoded = handler.model is not None and not handler.is_async
        argument = message if undecoded else argument_for(handler, message)
        if handler.timeout is not None:
            return await self._call_within(handler.timeout, handler, argument)
        if handler.is_async:
            value = await handler.function(argument)
            return None if value is None else await completed(value)
        value = (await self._threads.submit(_thread_function(handler), argument)).unwrap()
        return None if value is None else await awaited(value)

    async def close(self) -> None:
        """Release the threads."""
        self._threads.close()

    async def _call_within(self, seconds: float, handler: Handler, argument: Any) -> Any:
        # `asyncio.timeout` would wait for a coroutine that swallows its cancellation.
        deadline = self._loop.time() + seconds
        task = self._loop.create_task(self._attempt(handler, argument, deadline))
        try:
            done, _ = await asyncio.wait([task], timeout=seconds)
        finally:
            if task.cancel():
                self.has_leftovers = True
                await asyncio.wait([task], timeout=CANCEL_GRACE)
                self._abandon(task)
        if not done:
            raise time_limit_error(handler)
        return task.result().unwrap()

    async def _attempt(self, handler: Handler, argument: Any, deadline: float) -> Result:
        try:
            if not handler.is_async:
                return Result(await awaited(await self._on_thread(handler, argument)), None)
            value = await awaited(handler.function(argument))
            if self._loop.time() > deadline:  # the handler has blocked the loop and its timers
                raise time_limit_error(handler)
            return Result(value, None)
        except BaseException as error:  # noqa: BLE001 -- a task's `SystemExit` would end the loop
            return Result(None, error)

    async def _on_thread(self, handler: Handler, argument: Any) -> Any:
        future = self._threads.submit(_thread_function(handler), argument)
        try:
            return (await result_of(future)).unwrap()
        finally:
            self._abandon(future)

    def _abandon(self, call: asyncio.Future[Result]) -> None:
        call.add_done_callback(self._forget)
        if call.done():
            return
        self._abandoned.add(call)
        if len(self._abandoned) == self._max_abandoned:
            self.on_capacity(0)
            logger.error(
                "%d calls are still running after their timeout, so the worker is "
                "paused until one returns. Use Worker(processes=...) to have such calls killed",
                self._max_abandoned,
            )

    def _forget(self, call: asyncio.Future[Result]) -> None:
        was_healthy = self.healthy
        self._abandoned.discard(call)
        if self.healthy and not was_healthy:
            self.on_capacity(self._concurrency)
        if not call.cancelled():
            call.result().error = None  # its traceback may refer back to the future


def _thread_function(handler: Handler) -> Callable[[Any], Any]:
    """Move validation to the handler's thread, because a validator may block or use Django."""
    if handler.model is None:
        return handler.function
    return lambda message: handler.function(argument_for(handler, message))
