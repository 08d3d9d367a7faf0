"""Backpressure for asyncio consumers whose messages arrive faster than they are processed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

from minibroker.common.interrupts import interruptible
from minibroker.common.publish_roles import hand_out

from ..lifecycle.deliveries import DeliveryBuffer
from .async_message import IncomingMessage

FULL, LOW = 2000, 500
"""A backlog is full at `FULL` messages, and has room again at `LOW`."""
OVERFLOW = 20_000
"""The backlog length at which the connection stops reading, even if other consumers are waiting."""


class Backlog(DeliveryBuffer[IncomingMessage]):
    """A `DeliveryBuffer` that reports when it is full and when it has room again."""

    __slots__ = ("_on_full", "_on_room", "tag")

    def __init__(
        self, on_full: Callable[[Backlog], None], on_room: Callable[[Backlog], None]
    ) -> None:
        super().__init__()
        self.tag = ""
        """The consumer tag, once the consumer has started."""
        self._on_full = on_full
        self._on_room = on_room

    def put(self, message: IncomingMessage) -> None:
        """Add a message that has arrived."""
        self.append(message)
        if len(self) in {FULL, OVERFLOW}:
            self._on_full(self)

    def take(self) -> IncomingMessage:
        """Remove and return the next message for the application."""
        message = self.popleft()
        if len(self) == LOW:
            self._on_room(self)
        return message

    @property
    def overflows(self) -> bool:
        """Whether the backlog is so long that the whole connection must stop reading."""
        return len(self) >= OVERFLOW

    def _on_removed(self) -> None:
        if len(self) <= LOW:
            self._on_room(self)


class ConsumerCallback:
    """Calls a consumer's function, and runs the result as a task if it is awaitable.

    While `limit` tasks are running, messages wait in the backlog. A task's error goes to the loop's
    exception handler. Its message stays unacked, and the consumer continues.
    """

    def __init__(
        self, function: Callable[[Any], object], limit: int | None, backlog: Backlog
    ) -> None:
        if limit is not None and limit < 1:
            raise ValueError(f"limit must be at least 1, got {limit}")
        self._function = function
        self._limit = limit
        self._backlog = backlog
        self._tasks: set[asyncio.Future[Any]] = set()

    @interruptible
    def __call__(self, message: Any) -> None:
        """Handle a message now, or when a task has ended."""
        if self._limit is not None and len(self._tasks) >= self._limit:
            self._backlog.put(message)
            return
        if message.channel._directory_id:
            hand_out(message)  # a task inherits it
        result = self._function(message)
        if result is not None and isawaitable(result):
            task = asyncio.ensure_future(result)
            self._tasks.add(task)
            task.add_done_callback(self._done)

    def _done(self, task: asyncio.Future[Any]) -> None:
        self._tasks.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            _report(task, error)
        while self._backlog and len(self._tasks) < (self._limit or 0):  # a call may create no task
            try:
                self(self._backlog.take())
            except Exception as failure:  # noqa: BLE001 -- one message must not stop the others
                _report(task, failure)


def _report(task: asyncio.Future[Any], error: BaseException) -> None:
    context = {"message": "error in a consumer callback", "exception": error, "future": task}
    task.get_loop().call_exception_handler(context)
