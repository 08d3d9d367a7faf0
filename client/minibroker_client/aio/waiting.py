"""Awaiting answers, and undoing what a cancelled await had asked for."""

from __future__ import annotations

import asyncio
from inspect import isawaitable, iscoroutine
from typing import TYPE_CHECKING, Any, TypeVar

from ..exceptions import MiniBrokerClientError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator

    from ..protocol.shell import Pending

T = TypeVar("T")


class UndoTasks:
    """The tasks that undo cancelled awaits of one connection, so that a message that somebody gave
    up is there for who asks next.
    """

    def __init__(self) -> None:
        self.tasks: set[asyncio.Task[Any]] = set()

    async def finished(self) -> None:
        """Wait until everything is undone."""
        while self.tasks:
            await asyncio.wait(self.tasks)

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Do something to its end, whoever waits for it."""
        task = asyncio.get_running_loop().create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def undo(self, work: Coroutine[Any, Any, object]) -> None:
        """Do something that nobody waits for."""
        self.start(work).add_done_callback(_told)

    async def finish(self, work: Coroutine[Any, Any, T]) -> T:
        """Await something that goes on to its end when this is cancelled."""
        return await self.end_of(self.start(work))

    async def end_of(self, task: asyncio.Task[T]) -> T:
        """Await what was started, and goes on to its end when this is cancelled."""
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            task.add_done_callback(_told)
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
            self.undo(_undone(answer, undo))
            raise


async def _undone(answer: Any, undo: Callable[[Any], Coroutine[Any, Any, object]]) -> None:
    await undo(await answer)


def _told(task: asyncio.Task[Any]) -> None:
    """Nobody awaits it: an error is reported to the loop, unless the connection is gone."""
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, (MiniBrokerClientError, OSError)):
        text = "undoing what was cancelled"
        task.get_loop().call_exception_handler({"message": text, "exception": error, "task": task})


class Answer:
    """Makes a `Pending` awaitable. Who stops to await it changes nothing for the others.

    `asked` is told 1 when somebody begins to wait for it, and -1 when that is over.
    """

    __slots__ = ("_asked", "_pending", "_timeout")

    def __init__(
        self,
        pending: Pending,
        timeout: float | None = None,
        asked: Callable[[int], object] = lambda _: None,
    ) -> None:
        self._pending = pending
        self._timeout = timeout
        self._asked = asked

    def __await__(self) -> Generator[Any, None, Any]:
        if not self._pending.done:
            yield from self._wait().__await__()
        return self._pending.result()

    async def _wait(self) -> None:
        pending = self._pending
        future = asyncio.get_running_loop().create_future()

        def done() -> None:
            if not future.done():
                future.set_result(None)

        pending.callback = done
        self._asked(1)
        try:
            async with asyncio.timeout(self._timeout):
                await future
        except TimeoutError:
            raise TimeoutError(
                f"{pending.method}: no answer within {self._timeout:g} seconds"
            ) from None
        finally:
            self._asked(-1)
