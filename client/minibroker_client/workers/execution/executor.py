"""The interface through which a worker runs its handlers."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from ...aio.async_message import IncomingMessage
from ..handlers.failures import ends_the_program
from ..handlers.handler import Handler
from ..messages.bodies import decode
from .results import Result


class Executor(ABC):
    """The place where handlers run. The caller limits the number of concurrent calls."""

    on_capacity: Callable[[int], None]
    """Receives the number of calls that can run at once, when it changes. Set it before `start`."""
    on_stop: Callable[[float | None], None]
    """Receives the timeout when a handler in a child process calls `stop`."""
    has_leftovers: bool = False
    """Whether a call that exceeded its time limit may have left threads or tasks behind."""
    healthy: bool = True
    """Whether handlers can run. Any thread may read this."""

    async def start(self) -> None:  # noqa: B027 -- threads are started on demand
        """Prepare to run handlers."""

    async def run(self, handler: Handler, message: IncomingMessage) -> Result:
        """Decode a message and run its handler.

        This raises only an interruption of the worker, and `GeneratorExit`, whose cause only the
        task's outermost coroutine can determine.
        """
        try:
            return await self._call(handler, message)
        except BaseException as error:  # includes `sys.exit` and awaiting a cancelled task
            if (
                isinstance(error, GeneratorExit)
                or _is_cancellation(error)
                or ends_the_program(error)
            ):
                raise
            return handler.errors.describe(error)

    def can_interrupt(self, handler: Handler) -> bool:
        """Return whether cancelling `run` ends the handler. A thread would continue."""
        return handler.is_async

    @abstractmethod
    async def _call(self, handler: Handler, message: IncomingMessage) -> Result:
        """Run a handler. A failure in the worker's own process may also be raised."""

    @abstractmethod
    async def close(self) -> None:
        """Release all threads and processes, even if `start` has failed or was not called."""


def argument_for(handler: Handler, message: IncomingMessage) -> Any:
    """Return the decoded body, or the message. With a body type, its payload is validated."""
    if not handler.pass_message:
        return decode(message, handler.model)
    if handler.model is not None:
        message.payload = decode(message, handler.model)
    return message


def _is_cancellation(error: BaseException) -> bool:
    task = asyncio.current_task() if isinstance(error, asyncio.CancelledError) else None
    return task is not None and task.cancelling() > 0
