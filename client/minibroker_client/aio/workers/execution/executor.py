"""Runs handlers in the worker's own process."""

from __future__ import annotations

import asyncio
from inspect import isawaitable
from typing import Any

from ...async_message import IncomingMessage
from ..bodies import decode
from ..handlers import Handler
from .threads import HandlerThreads


class Executor:
    """Runs coroutine functions in the event loop, and plain functions on threads."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._threads = HandlerThreads(loop)

    @property
    def healthy(self) -> bool:
        """Whether handlers can run."""
        return True

    async def start(self) -> None:
        """Prepare to run handlers."""

    async def call(self, handler: Handler, message: IncomingMessage) -> Any:
        """Decode a message, run its handler, and return the result or raise the failure."""
        argument = message if handler.pass_message else decode(message, handler.model)
        if handler.is_async:
            return await handler.function(argument)
        result = await self._threads.call(handler.function, argument)
        # A decorator or a lambda can hide a coroutine function.
        return await result if result is not None and isawaitable(result) else result

    async def close(self) -> None:
        """Release the threads."""
        self._threads.close()
