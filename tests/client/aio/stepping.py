"""A helper that cancels a task at a chosen await in its coroutine."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

__all__ = ["MODES", "cancelled_at_each_await"]

MODES = ("waiting", "answered", "again")
"""Cancelled while it waits; when the answer is there and the task has not gone on; or while it
waits, and once more at each await that follows."""
MOST = 200


class Watched:
    """An awaitable that counts how often another one waits, and cancels the task once."""

    def __init__(self, work: Awaitable[Any], at: int, mode: str) -> None:
        self._inner: Any = work.__await__()
        self._left = at
        self._mode = mode
        self.cancelled = False

    def __await__(self) -> Watched:
        return self

    def __iter__(self) -> Watched:
        return self

    def __next__(self) -> Any:
        return self._waits(next(self._inner))

    def send(self, value: Any) -> Any:
        return self._waits(self._inner.send(value) if value is not None else next(self._inner))

    def throw(self, *error: Any) -> Any:
        return self._waits(self._inner.throw(*error))

    def close(self) -> None:
        self._inner.close()

    def _waits(self, future: Any) -> Any:
        self._left -= 1
        if self._left == -1 or (self._left < -1 and self._mode == "again"):
            self.cancelled = True
            task: Any = asyncio.current_task()
            if self._mode == "answered" and future is not None:
                future.add_done_callback(lambda _: task.cancel())
            else:
                task.cancel()
        return future


async def cancelled_at_each_await(
    work: Callable[[], Awaitable[Any]], mode: str
) -> AsyncIterator[Any]:
    """Run it as a task, cancelled at its first await, its second, until it ends before that.

    Yields after each run: the task's result, or None if it was cancelled.
    """
    for at in range(MOST):
        watched = Watched(work(), at, mode)

        async def run(watched: Watched = watched) -> Any:
            return await watched

        task = asyncio.create_task(run())
        await asyncio.wait([task])
        yield None if task.cancelled() else task.result()
        if not watched.cancelled:
            return
    raise AssertionError(f"it waits more than {MOST} times")
