"""Backpressure for asyncio consumers whose messages arrive faster than they are processed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

from minibroker.common.interrupts import interruptible
from minibroker.common.publish_roles import hand_out

from ..lifecycle.consumers import CancelCallback, StartedConsumer
from ..lifecycle.deliveries import DeliveryBuffer
from .async_message import IncomingMessage

FULL, LOW = 2000, 500
"""A backlog is full at `FULL` messages, and has room again at `LOW`."""
OVERFLOW = 20_000
"""The backlog length at which the connection stops reading, even if other consumers are waiting."""


class Backlog(DeliveryBuffer[IncomingMessage]):
    """A `DeliveryBuffer` that reports when it is full and when it has room again."""

    __slots__ = ("_on_full", "_on_room", "is_lost", "tag")

    def __init__(
        self, on_full: Callable[[Backlog], None], on_room: Callable[[Backlog], None]
    ) -> None:
        super().__init__()
        self.tag = ""
        """The consumer tag, once the consumer has started."""
        self.is_lost = False
        """Whether the broker has ended the consumer, and the application did not ask for that."""
        self._on_full = on_full
        self._on_room = on_room

    def on_consumer_ended(
        self, consumer: StartedConsumer, on_cancel: CancelCallback, tag: str
    ) -> object:
        """Record why the consumer has ended, and call its `on_cancel` callback."""
        self.is_lost = consumer.is_lost
        return on_cancel(tag)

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
        self._tasks: dict[asyncio.Future[Any], IncomingMessage] = {}
        self._restart: Callable[[int], asyncio.Task[None]] | None = None
        self._restarting: asyncio.Task[None] | None = None
        self._left_unacked = 0
        """The number of messages that callbacks have not settled, since the last restart."""

    @interruptible
    def __call__(self, message: Any) -> None:
        """Handle a message now, or when a task has ended."""
        if self._limit is not None and len(self._tasks) >= self._limit:
            self._backlog.put(message)
            return
        if message.channel._directory_id:
            hand_out(message)  # a task inherits it
        try:
            result = self._function(message)
        except Exception:
            self._after(message)
            raise
        if result is not None and isawaitable(result):
            task = asyncio.ensure_future(result)
            self._tasks[task] = message
            task.add_done_callback(self._done)
        elif self._limit is not None:
            self._after(message)

    def prevent_stalls(self, restart: Callable[[int], asyncio.Task[None]]) -> None:
        """Call `restart` to raise the prefetch limit by the number of messages left unacked."""
        self._restart = restart
        self._restart_if_needed()

    def _after(self, message: IncomingMessage) -> None:
        if self._limit is not None:
            self._left_unacked += not message.acknowledged or message.channel._transactional
            self._restart_if_needed()

    def _restart_if_needed(self, _finished: object = None) -> None:
        is_restarting = self._restarting is not None and not self._restarting.done()
        if self._restart and self._left_unacked and not (self._backlog or is_restarting):
            self._restarting, self._left_unacked = self._restart(self._left_unacked), 0
            self._restarting.add_done_callback(self._restart_if_needed)

    def _done(self, task: asyncio.Future[Any]) -> None:
        message = self._tasks.pop(task)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            _report(task, error)
        while self._backlog and len(self._tasks) < (self._limit or 0):  # a call may create no task
            try:
                self(self._backlog.take())
            except Exception as failure:  # noqa: BLE001 -- one message must not stop the others
                _report(task, failure)
        self._after(message)


def _report(task: asyncio.Future[Any], error: BaseException) -> None:
    context = {"message": "error in a consumer callback", "exception": error, "future": task}
    task.get_loop().call_exception_handler(context)
