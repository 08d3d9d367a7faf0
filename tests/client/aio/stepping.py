"""A helper that cancels a task at a chosen await in its coroutine."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

__all__ = ["MODES", "cancelled_at_each_await"]

MODES = ("waiting", "answered", "again")
"""When the task is cancelled.

`waiting`: while it is suspended. `answered`: after the awaited future completes, but before the
task resumes. `again`: while it is suspended, and again at every later await.
"""
MAX_AWAITS = 200


class CancelAtAwait:
    """A wrapper for an awaitable that cancels the current task at suspension number `at`."""

    def __init__(self, work: Awaitable[Any], at: int, mode: str) -> None:
        self._inner: Any = work.__await__()
        self._remaining = at
        self._mode = mode
        self.cancelled = False

    def __await__(self) -> CancelAtAwait:
        return self

    def __iter__(self) -> CancelAtAwait:
        return self

    def __next__(self) -> Any:
        return self._on_suspend(next(self._inner))

    def send(self, value: Any) -> Any:
        return self._on_suspend(self._inner.send(value) if value is not None else next(self._inner))

    def throw(self, *error: Any) -> Any:
        return self._on_suspend(self._inner.throw(*error))

    def close(self) -> None:
        self._inner.close()

    def _on_suspend(self, future: Any) -> Any:
        self._remaining -= 1
        if self._remaining == -1 or (self._remaining < -1 and self._mode == "again"):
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
    """Run `work` repeatedly, cancelling it one await later each time, until it completes first.

    Yields the task's result after each run, or `None` if the task was cancelled.
    """
    for at in range(MAX_AWAITS):
        wrapper = CancelAtAwait(work(), at, mode)

        async def run(wrapper: CancelAtAwait = wrapper) -> Any:
            return await wrapper

        task = asyncio.create_task(run())
        await asyncio.wait([task])
        yield None if task.cancelled() else task.result()
        if not wrapper.cancelled:
            return
    raise AssertionError(f"the coroutine suspended more than {MAX_AWAITS} times")
