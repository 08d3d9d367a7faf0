"""Runs handlers in the worker's own process."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from weakref import WeakSet

from ...aio.async_message import IncomingMessage
from ...aio.undo import result_of
from ..common import GRACE, logger
from ..handlers.failures import Failure, ends_the_program
from ..handlers.handler import Handler
from . import django_connections
from .executor import Executor, argument_for
from .results import Result, Success, awaited, time_limit_error
from .threads import HandlerThreads

CANCEL_GRACE = 1.0
"""Seconds that a cancelled coroutine has for its clean-up, before it is abandoned."""
MIN_ABANDONED_LIMIT = 8
"""The limit for abandoned calls, unless the worker's concurrency is higher."""
_async_orm_users: WeakSet[LocalExecutor] = WeakSet()
"""The open executors with coroutine handlers, which share the connections of Django's async ORM."""


class LocalExecutor(Executor):
    """Runs coroutine functions in the event loop, and plain functions on threads.

    A call that continues after its time limit is abandoned. While too many abandoned calls are
    running, the capacity is 0, which leaves the messages to other workers.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, handlers: Iterable[Handler], concurrency: int
    ) -> None:
        self._loop, self._concurrency = loop, concurrency
        self._threads = HandlerThreads(loop)
        self._abandoned: set[asyncio.Future[Result]] = set()
        self._max_abandoned = max(concurrency, MIN_ABANDONED_LIMIT)
        if any(each.is_async for each in handlers):
            _async_orm_users.add(self)

    async def _call(self, handler: Handler, message: IncomingMessage) -> Result:
        if handler.timeout is None:
            return await self._attempt(handler, message)
        # `asyncio.timeout` would wait for a coroutine that swallows its cancellation.
        deadline = self._loop.time() + handler.timeout
        task = self._loop.create_task(self._attempt_until(deadline, handler, message))
        try:
            done, _ = await asyncio.wait([task], timeout=handler.timeout)
        finally:
            if task.cancel():
                self.has_leftovers = True
                await asyncio.wait([task], timeout=CANCEL_GRACE)
                self._abandon(task)
        if not done:
            raise time_limit_error(handler)
        if task.exception() and (job := asyncio.current_task()):
            job.cancel()  # the event loop has already raised this interrupt, and was resumed
            raise asyncio.CancelledError
        return task.result()

    async def close(self) -> None:
        """Release the threads, and the handlers' Django connections."""
        self._threads.close()
        was_user = self in _async_orm_users
        _async_orm_users.discard(self)
        is_last = was_user and not _async_orm_users
        if django_connections.is_in_use():
            with suppress(TimeoutError):  # an abandoned call may occupy the async ORM's thread
                async with asyncio.timeout(GRACE):
                    await self._threads.wait_closed()
                    if is_last:
                        await django_connections.close_async_orm()

    async def _attempt(self, handler: Handler, message: IncomingMessage) -> Result:
        if handler.is_async:
            django_connections.before_coroutine()  # `awaited`, inlined
            try:
                result: Result = Success(await handler.function(argument_for(handler, message)))
            finally:
                django_connections.after_coroutine()
        elif handler.timeout is None:
            result = await self._threads.submit(handler, message)
        else:
            future = self._threads.submit(handler, message)
            try:
                result = await result_of(future)
            finally:
                self._abandon(future)
        if isinstance(result, Success) and result.value is not None:
            result.value = await awaited(result.value)
        return result

    async def _attempt_until(
        self, deadline: float, handler: Handler, message: IncomingMessage
    ) -> Result:
        try:
            result = await self._attempt(handler, message)
            if handler.is_async and self._loop.time() > deadline:
                raise time_limit_error(handler)  # the handler has blocked the loop and its timers
            return result
        except BaseException as error:  # a task's `SystemExit` would end the loop
            if ends_the_program(error):
                raise
            return handler.errors.describe(error)

    def _abandon(self, call: asyncio.Future[Result]) -> None:
        if call.done():
            return
        call.add_done_callback(self._forget)
        self._abandoned.add(call)
        if len(self._abandoned) == self._max_abandoned:
            self.healthy = False
            self.on_capacity(0)
            logger.error(
                "%d calls are still running after their timeout, so the worker is "
                "paused until one returns. Use Worker(processes=...) to have such calls killed",
                self._max_abandoned,
            )

    def _forget(self, call: asyncio.Future[Result]) -> None:
        self._abandoned.discard(call)
        if not self.healthy and len(self._abandoned) < self._max_abandoned:
            self.healthy = True
            self.on_capacity(self._concurrency)
        if not call.cancelled() and isinstance(result := call.result(), Failure):
            result.free_locals()
