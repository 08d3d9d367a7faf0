"""Background tasks that finish or undo an operation after the awaiting task is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from inspect import isawaitable, iscoroutine
from typing import Any, cast

from minibroker.common.interrupts import uninterruptible
from minibroker.common.signals import is_interrupt

from ..transport.steps import TRANSPORT_ERRORS, MaybeAwaitable

CANCEL_TIMEOUT = 5.0
"""Seconds that closing waits for consumers that are being cancelled."""


async def result_of[T](future: asyncio.Future[T]) -> T:
    """Await a future, which keeps running if the calling task is cancelled.

    `asyncio.shield` would report any later error of the future to the loop's exception handler,
    even an expected one such as a lost connection.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()


def was_interrupted(task: asyncio.Task[Any]) -> bool:
    """Return whether a task has ended by cancellation, or by a signal handler's exception."""
    if not task.done() or task.cancelled():
        return task.cancelled()
    return (error := task.exception()) is not None and is_interrupt(error)


class UndoTasks:
    """The tasks of one connection that finish or undo the work of cancelled calls.

    A channel waits for them before its next call, so a message that one task abandoned is back in
    its queue when the next task asks for it.
    """

    def __init__(self) -> None:
        self.tasks: set[asyncio.Task[Any]] = set()
        self._cancelling: set[asyncio.Task[Any]] = set()

    async def finished(self) -> None:
        """Wait until no task is left."""
        while self.tasks:
            await asyncio.wait(self.tasks)

    async def before_closing(self) -> None:
        """Wait for consumers that are being cancelled, so that their last acks are not lost."""
        if self._cancelling:
            await asyncio.wait(self._cancelling, timeout=CANCEL_TIMEOUT)

    @uninterruptible
    def start[T](
        self, work: Coroutine[Any, Any, T], cancels_consumer: bool = False
    ) -> asyncio.Task[T]:
        """Run a coroutine as a task, to be awaited with `end_of`."""
        task = asyncio.get_running_loop().create_task(work)
        for tasks in (self.tasks, self._cancelling) if cancels_consumer else (self.tasks,):
            tasks.add(task)
            task.add_done_callback(tasks.discard)
        return task

    def undo[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine as a task that is not awaited."""
        task = self.start(work)
        task.add_done_callback(_report_error)
        return task

    async def finish[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to its end, even if the calling task is cancelled."""
        return await self.end_of(self.start(work))

    async def end_of[T](self, task: asyncio.Task[T]) -> T:
        """Await a task from `start`, which keeps running if the calling task is cancelled."""
        try:
            return await result_of(task)
        except asyncio.CancelledError:
            task.add_done_callback(_report_error)
            raise

    async def claim[T](
        self, reply: MaybeAwaitable[T], undo: Callable[[T], Coroutine[Any, Any, object]]
    ) -> T:
        """Await a reply. If the calling task is cancelled, `undo` receives the reply instead."""
        if not isawaitable(reply):
            return reply
        pending = cast("Awaitable[T]", reply)
        try:
            if iscoroutine(pending):  # unlike a socket's reply, it cannot be awaited twice
                task: asyncio.Future[T] = asyncio.ensure_future(pending)
                pending = task
                return await result_of(task)
            return await pending
        except asyncio.CancelledError:
            self.undo(_undo_after_reply(pending, undo))
            raise


async def _undo_after_reply[T](
    reply: Awaitable[T], undo: Callable[[T], Coroutine[Any, Any, object]]
) -> None:
    await undo(await reply)


def _report_error(task: asyncio.Task[Any]) -> None:
    """Report an unawaited task's error to the loop, unless it came from the transport."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, TRANSPORT_ERRORS):
        text = "error while cleaning up after a cancelled call"
        task.get_loop().call_exception_handler({"message": text, "exception": error, "task": task})
