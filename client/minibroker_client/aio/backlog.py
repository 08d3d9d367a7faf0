"""Per-consumer backlogs of messages that have arrived but not yet reached the application."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

from ..transport.base import Delivery

FULL, LOW = 2000, 500
"""Messages: a backlog is full when it reaches the first, and has room again at the second."""
MOST = 20_000
"""Messages at which the connection stops reading, whatever its other consumers wait for."""


class Backlog:
    """The waiting messages of one consumer, in order."""

    __slots__ = ("_messages", "_on_full", "_on_room", "tag")

    def __init__(
        self, on_full: Callable[[Backlog], None], on_room: Callable[[Backlog], None]
    ) -> None:
        self.tag = ""
        """The consumer's, once it has started."""
        self._on_full = on_full
        self._on_room = on_room
        self._messages: deque[Any] = deque()

    def __len__(self) -> int:
        return len(self._messages)

    def put(self, message: Any) -> None:
        """Add a message that has arrived."""
        self._messages.append(message)
        if len(self._messages) in {FULL, MOST}:
            self._on_full(self)

    def take(self) -> Any:
        """Remove the next message for the application."""
        message = self._messages.popleft()
        if len(self._messages) == LOW:
            self._on_room(self)
        return message

    @property
    def overflows(self) -> bool:
        """Whether it is so long that the whole connection has to stop reading."""
        return len(self._messages) >= MOST

    def take_unacked(self) -> list[Delivery]:
        """Remove what the broker can deliver again. What came without acks exists only here."""
        unacked = [each for each in self._messages if not each.acknowledged]
        if unacked:
            self._messages = deque(each for each in self._messages if each.acknowledged)
        if len(self._messages) <= LOW:
            self._on_room(self)
        return [each._delivery for each in unacked]


class ConsumerCallback:
    """Calls a consumer's function. What that returns runs as a task if it can be awaited.

    While `limit` tasks run, messages wait in the backlog. The error of a task goes to the loop's
    exception handler; its message stays with the function, and the consumer goes on.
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

    def __call__(self, message: Any) -> None:
        """Handle a message now, or when a task has ended."""
        if self._limit is not None and len(self._tasks) >= self._limit:
            self._backlog.put(message)
            return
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
        while self._backlog and len(self._tasks) < (self._limit or 0):  # a call may make no task
            try:
                self(self._backlog.take())
            except Exception as failure:  # noqa: BLE001 -- one message must not stop the others
                _report(task, failure)


def _report(task: asyncio.Future[Any], error: BaseException) -> None:
    context = {"message": "error in a consumer callback", "exception": error, "future": task}
    task.get_loop().call_exception_handler(context)
