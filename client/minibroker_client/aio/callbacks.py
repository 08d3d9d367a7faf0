"""Runs the callbacks of asyncio consumers, and restarts a consumer whose limit is used up."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from inspect import isawaitable
from typing import TYPE_CHECKING, Any

from minibroker.common.interrupts import interruptible
from minibroker.common.publish_roles import hand_out

from ..lifecycle.consumers import needs_lasting_consumer
from ..lifecycle.pulling import has_limit
from ..lifecycle.restarting import change_limit, continue_slow_start, end_slow_start
from ..lifecycle.slow_start import MIN_BACKLOG, SlowStart, needs_slow_start
from .async_message import IncomingMessage
from .backlog import Backlog

if TYPE_CHECKING:
    from .async_channel import Channel

logger = logging.getLogger(__name__)
MAX_PREFETCH = 0xFFFF


async def plan_callback(
    channel: Channel, queue: str, function: Callable[[Any], object], limit: int | None,
    no_ack: bool, exclusive: bool,
) -> ConsumerCallback:  # fmt: skip
    """Choose how a function is called, and a prefetch limit if the channel has none."""
    if no_ack or has_limit(channel._lifecycle.prefetch):
        return ConsumerCallback(channel, function, limit, 0)
    declared = channel._lifecycle.declaration_of(queue)
    described = await channel._describe(queue, MIN_BACKLOG)
    is_protected = needs_slow_start(queue, described, declared is not None)
    if is_protected and limit is None:
        return SlowStartCallback(channel, function)
    may_restart = is_protected or not (exclusive or needs_lasting_consumer(declared))
    prefetch = min(limit or 0, MAX_PREFETCH) if may_restart else 0
    return ConsumerCallback(channel, function, limit, prefetch)


class ConsumerCallback:
    """Calls a consumer's function, and runs the result as a task if it is awaitable.

    While `limit` tasks are running, messages wait in the backlog. A task's error goes to the loop's
    exception handler. Another task then takes its place, to settle its message.
    """

    slow_start: SlowStart | None = None

    def __init__(
        self, channel: Channel, function: Callable[[Any], object], limit: int | None, prefetch: int
    ) -> None:
        self._channel, self._function, self._limit = channel, function, limit
        self.backlog: Backlog = channel._new_backlog()
        self._tasks: dict[asyncio.Future[Any], IncomingMessage] = {}
        self.prefetch = prefetch
        """The client's own prefetch limit, which unacked messages must not use up, or 0."""
        self._restarting: asyncio.Task[object] | None = None
        self._has_left_unacked = False
        """Whether a callback has not settled its message, since the last restart."""

    @interruptible
    def _run(self, message: Any) -> None:
        """Handle a message now, or when a task has ended."""
        if self._limit is not None and len(self._tasks) >= self._limit:
            self.backlog.put(message)
            return
        if message.channel._directory_id:
            hand_out(message)  # a task inherits it
        try:
            result = self._function(message)
        except Exception as error:
            self._after(message, error)
            raise
        if result is not None and isawaitable(result):
            task = message._callback = asyncio.ensure_future(result)
            self._tasks[task] = message
            task.add_done_callback(self._done)
        elif self._limit is not None:
            self._after(message)

    receive = _run

    def on_started(self) -> None:
        """Handle what has happened before the channel recorded the consumer."""
        self._restart_if_needed()

    def _after(self, message: IncomingMessage, error: BaseException | None = None) -> None:
        if isinstance(error, Exception) and not (message.acknowledged or message._has_failed):
            task = asyncio.ensure_future(message._settle_failure(error))
            self._tasks[task] = message
            task.add_done_callback(self._done)
            return
        if message._was_cancelled:
            message._requeue_if_held()
        if self._limit is not None:
            self._has_left_unacked |= not message.acknowledged or message.channel._transactional
            self._restart_if_needed()

    def _restart_if_needed(self, _finished: object = None) -> None:
        is_due = self.prefetch and self._has_left_unacked and self.backlog.tag
        if is_due and not (self.backlog or self._is_restarting):
            self._has_left_unacked = False
            restarting = change_limit(self._channel._lifecycle, self.backlog.tag, self.prefetch)
            self._restart(restarting).add_done_callback(self._restart_if_needed)

    @property
    def _is_restarting(self) -> bool:
        return self._restarting is not None and not self._restarting.done()

    def _restart(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        self._restarting = self._channel._client.undoing.undo(work)
        return self._restarting

    def _done(self, task: asyncio.Future[Any]) -> None:
        message = self._tasks.pop(task)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            _report(error, future=task)
            self._after(message, error)
        elif task.cancelled() and isinstance(task, asyncio.Task) and not task.cancelling():
            logger.warning(
                "a callback for queue %r has awaited something that was cancelled",
                message._source[0],
            )
        if self.backlog:
            self._run_backlog()
        if error is None:
            self._after(message)

    def _run_backlog(self) -> None:
        while self.backlog and len(self._tasks) < (self._limit or 0):  # a call may create no task
            try:
                self._run(self.backlog.take())
            except Exception as failure:  # noqa: BLE001 -- one message must not stop the others
                _report(failure)


class SlowStartCallback(ConsumerCallback):
    """The callback of a consumer without any limit, on a quorum queue. See `SlowStart`.

    Messages wait in the backlog until the consumer is recorded, and while it restarts.
    """

    slow_start: SlowStart

    def __init__(self, channel: Channel, function: Callable[[Any], object]) -> None:
        super().__init__(channel, function, None, prefetch=1)
        self.slow_start = SlowStart()
        self._is_waiting = True
        self._ended_by = 0
        """The tag of the latest message for which ending the slow start was attempted."""

    def receive(self, message: Any) -> None:
        """Handle a message that has arrived."""
        if self._is_waiting:
            self.backlog.put(message)
        elif self.slow_start.is_over or message.delivery_tag == self._ended_by:
            self._run(message)
        elif message.redelivered:
            self.slow_start.latest = message
            try:
                self._run(message)
            finally:  # this task starts after the callback's
                self._wait_for(continue_slow_start(self._channel._lifecycle, self.backlog.tag))
        else:
            self._ended_by = message.delivery_tag
            self.backlog.appendleft(message)
            self._wait_for(end_slow_start(self._channel._lifecycle, self.backlog.tag))

    def on_started(self) -> None:
        """Pass on the messages that have arrived before the consumer was recorded."""
        self._resume(None)

    def _wait_for(self, restarting: Coroutine[Any, Any, object]) -> None:
        self._is_waiting = True
        self._restart(restarting).add_done_callback(self._resume)

    def _resume(self, _finished: object) -> None:
        self._is_waiting = False
        while self.backlog and not self._is_waiting:
            try:
                self.receive(self.backlog.take())
            except Exception as failure:  # noqa: BLE001 -- one message must not stop the others
                _report(failure)


def _report(error: BaseException, **details: object) -> None:
    context = {"message": "error in a consumer callback", "exception": error, **details}
    asyncio.get_running_loop().call_exception_handler(context)
