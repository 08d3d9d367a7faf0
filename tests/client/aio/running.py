"""Helpers that run a test's coroutine in an event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from minibroker_client.aio import Connection

SECONDS = 100
Run = Callable[[Callable[[Connection], Awaitable[Any]]], Any]
"""The type of the `run` fixture."""


def run_async(test: Callable[[], Awaitable[Any]]) -> Any:
    """Run a coroutine function in asyncio's debug mode, within `TIMEOUT`."""

    async def main() -> Any:
        async with asyncio.timeout(SECONDS):
            return await test()

    return asyncio.run(main(), debug=True)


async def until(is_so: Callable[[], object]) -> None:
    async with asyncio.timeout(SECONDS):
        while not is_so():
            await asyncio.sleep(0.001)
