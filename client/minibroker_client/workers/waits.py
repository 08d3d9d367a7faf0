"""The waits that workers and job clients perform in an event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from minibroker.jobs.requests import ID_IS_LOCKED

from ..exceptions import MessageNacked, ResourceLocked
from .common import POLL_INTERVAL

MAX_LOCK_PAUSE = 1.0


async def first_of(*functions: Callable[[], Awaitable[object]]) -> None:
    """Run coroutine functions until one returns or raises, and cancel the rest."""
    tasks = [asyncio.ensure_future(function()) for function in functions]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        task.result()


async def until_unlocked[T](
    attempt: Callable[..., Awaitable[T]],
    *arguments: object,
    on_wait: Callable[[Exception, float], None] | None = None,
) -> T:
    """Repeat a change while its ID is locked. Waiting in PostgreSQL would block other calls."""
    pause = POLL_INTERVAL
    while True:
        try:
            return await attempt(*arguments)
        except (MessageNacked, ResourceLocked) as error:
            if ID_IS_LOCKED not in str(error):
                raise
            if on_wait is not None:
                on_wait(error, pause)
        await asyncio.sleep(pause)
        pause = min(2 * pause, MAX_LOCK_PAUSE)
