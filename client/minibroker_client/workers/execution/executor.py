"""The interface through which a worker runs its handlers."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

from ...aio.async_message import IncomingMessage
from ..bodies import decode
from ..handlers import Handler


class Executor(ABC):
    """The place where handlers run. The caller limits the number of concurrent calls."""

    on_capacity: Callable[[int], None]
    """Receives the number of calls that can run at once, when it changes. Set it before `start`."""
    has_leftovers: bool = False
    """Whether a call that exceeded its time limit may have left threads or tasks behind."""

    @property
    @abstractmethod
    def healthy(self) -> bool:
        """Whether handlers can run. Any thread may read this."""

    @abstractmethod
    async def start(self) -> None:
        """Prepare to run handlers."""

    @abstractmethod
    async def call(self, handler: Handler, message: IncomingMessage) -> Any:
        """Decode a message, run its handler, and return the result or raise the failure."""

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
