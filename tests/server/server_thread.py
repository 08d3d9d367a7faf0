"""Access to the state of a server that runs in its own thread."""

import asyncio
from collections.abc import Callable
from typing import Any

from minibroker.server import HostedServer, Server

from ..support.waiting import TIMEOUT


def call_in_server(server: HostedServer, function: Callable[[Server], Any]) -> Any:
    """Call a function with the `Server` in its event-loop thread, and return the result."""
    inner = server._server
    assert inner is not None

    async def call() -> Any:
        return function(inner)

    return asyncio.run_coroutine_threadsafe(call(), inner.loop).result(TIMEOUT)
