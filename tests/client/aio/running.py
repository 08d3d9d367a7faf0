"""Helpers that run a test's coroutine in an event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from minibroker_client.aio import Connection

from ...support.platforms import WINE
from ...support.waiting import TIMEOUT

Run = Callable[[Callable[[Connection], Awaitable[Any]]], Any]
"""The type of the `run` fixture."""


def run_async(test: Callable[[], Awaitable[Any]]) -> Any:
    """Run a coroutine function in asyncio's debug mode, within `TIMEOUT`."""

    async def main() -> Any:
        async with asyncio.timeout(TIMEOUT):
            return await test()

    # Debug mode calls `stat` for every callback, which Wine makes very slow.
    return asyncio.run(main(), debug=not WINE)
