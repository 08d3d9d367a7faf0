"""Background tasks that finish or undo an operation after the awaiting task is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from inspect import isawaitable, iscoroutine
from typing import Any, TypeVar

from ..exceptions import MiniBrokerClientError

T = TypeVar("T")
PATIENCE = 5.0
"""Seconds that closing waits for consumers that are being left."""


class UndoTasks:
    """The tasks of one connection that finish, or undo, what a cancelled call had begun.

    A channel waits for them before its next call, so a message that one task gave up is back in its
    queue for the task that asks next.
    """

    def __init__(self) -> None:
        self.tasks: set[asyncio.Task[Any]] = set()
        self._leaving: set[asyncio.Task[Any]] = set()

    async def finished(self) -> None:
        """Wait until no task is left."""
        while self.tasks:
            await asyncio.wait(self.tasks)

    async def before_closing(self) -> None:
        """Wait for consumers that are being left: their last acks may be lost otherwise."""
        if self._leaving:
            await asyncio.wait(self._leaving, timeout=PATIENCE)

    def start(self, work: Coroutine[Any, Any, T], leaves: bool = False) -> asyncio.Task[T]:
        """Run it as a task, which `end_of` awaits. Closing waits if it `leaves` a consumer."""
        task = asyncio.get_running_loop().create_task(work)
        for tasks in (self.tasks, self._leaving) if leaves else (self.tasks,):
            tasks.add(task)
            task.add_done_callback(tasks.discard)
        return task

    def undo(self, work: Coroutine[Any, Any, object]) -> None:
        """Run it as a task that nobody awaits."""
        self.start(work).add_done_callback(_report_error)

    async def finish(self, work: Coroutine[Any, Any, T]) -> T:
        """Run it as a task and await that; the task goes on if this is cancelled."""
        return await self.end_of(self.start(work))

    async def end_of(self, task: asyncio.Task[T]) -> T:
        """Await a task of `start`; it goes on if this is cancelled."""
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            task.add_done_callback(_report_error)
            raise

    async def claim(self, answer: Any, undo: Callable[[Any], Coroutine[Any, Any, object]]) -> Any:
        """Await an answer. If this is cancelled, `undo` gets the answer as soon as it is there."""
        if not isawaitable(answer):
            return answer
        if iscoroutine(answer):  # which can be awaited once
            answer = asyncio.ensure_future(answer)
            awaited: Any = asyncio.shield(answer)
        else:
            awaited = answer
        try:
            return await awaited
        except asyncio.CancelledError:
            self.undo(_undo_when_answered(answer, undo))
            raise


async def _undo_when_answered(
    answer: Any, undo: Callable[[Any], Coroutine[Any, Any, object]]
) -> None:
    await undo(await answer)


def _report_error(task: asyncio.Task[Any]) -> None:
    """Report the error of a task that nobody awaits to the loop, unless the connection is gone."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, (MiniBrokerClientError, OSError)):
        text = "error while cleaning up after a cancelled call"
        task.get_loop().call_exception_handler({"message": text, "exception": error, "task": task})
