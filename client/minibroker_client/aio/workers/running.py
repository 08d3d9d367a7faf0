"""One run of a worker, from connecting to the graceful stop."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from inspect import isawaitable
from typing import Any

from ...exceptions import LeaseLost
from ...lifecycle.reconnect import TEMPORARY_ERRORS
from ...lifecycle.steps import TRANSPORT_ERRORS
from ..async_message import IncomingMessage
from .bodies import decode
from .handlers import Handler
from .outcomes import Outcome
from .sessions import CLEANUP_TIMEOUT, Session, Sessions, Subscription, first_of, logger
from .threads import HandlerThreads

REQUEUE_DELAY = 5.0
"""Seconds to hold a message that no queue accepts, to avoid a tight loop of redeliveries."""
_current_run: ContextVar[WorkerRun | None] = ContextVar("current_run", default=None)


class WorkerRun:
    """The state of a started worker. It handles each delivered message in a task of its own."""

    def __init__(
        self,
        sessions: Sessions,
        handlers: Iterable[Handler],
        concurrency: int,
        stop_timeout: float,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.loop = loop
        self.finished = False
        """Whether `serve` has ended."""
        self._sessions = sessions
        self._stop_timeout = stop_timeout
        self._subscriptions = [
            Subscription(
                sessions, f"queue {each.queue!r}", each.declare, partial(self._receive, each),
                concurrency,
                None if each.definition is None else each.definition.consumer_arguments,
            )
            for each in handlers
        ]  # fmt: skip
        self._slots = asyncio.Semaphore(concurrency)
        self._threads = HandlerThreads(loop)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._is_stopping = False
        self._stop_requested, self._stop_timed_out = asyncio.Event(), asyncio.Event()

    # -- Starting and stopping

    async def serve(self, wait_for_broker: bool, on_ready: Callable[[], object]) -> None:
        """Handle messages until a stop is requested or an error ends the worker."""
        try:
            await first_of(
                partial(self._consume, wait_for_broker, on_ready), self._stop_requested.wait
            )
        finally:
            try:
                self.request_stop()
                await first_of(self._finish_handlers, self._stop_timed_out.wait)
                await self._abandon_handlers()
            finally:
                self._threads.close()
                await self._sessions.close()
                self.finished = True

    def request_stop(self, timeout: float | None = None) -> None:
        """Begin a graceful stop. Any thread or signal handler may call this, more than once.

        The earliest deadline applies. A `timeout` of `None` sets the default one, unless the worker
        is already stopping.
        """
        if timeout is None:
            if self._is_stopping:
                return
            timeout = self._stop_timeout
        self._is_stopping = True
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self._stop_requested.set)
            self.loop.call_soon_threadsafe(self.loop.call_later, timeout, self._stop_timed_out.set)

    @property
    def is_inside_handler(self) -> bool:
        """Whether the caller is one of this run's handlers, and so cannot wait for the stop."""
        return _current_run.get() is self

    @contextmanager
    def stop_on_signals(self) -> Iterator[None]:
        """In the main thread, stop on SIGTERM or SIGINT: gracefully at first, then at once."""
        with ExitStack() as stack:
            if threading.current_thread() is threading.main_thread():
                for number in (signal.SIGINT, signal.SIGTERM):
                    previous = signal.signal(
                        number, lambda *_: self.request_stop(0 if self._is_stopping else None)
                    )
                    stack.callback(signal.signal, number, previous or signal.SIG_DFL)
            yield

    async def _consume(self, wait_for_broker: bool, on_ready: Callable[[], object]) -> None:
        for each in self._subscriptions:
            await each.start(TEMPORARY_ERRORS if wait_for_broker else ())
            logger.info("consuming from %s", each.description)
        on_ready()
        try:
            await first_of(*(each.keep_alive for each in self._subscriptions))
        except Exception:  # after `start`, there is no caller to receive the error
            logger.exception("the worker is stopping because it cannot restore a consumer")
            raise

    async def _finish_handlers(self) -> None:
        logger.info("stopping after the running handlers have finished")
        for each in self._subscriptions:
            await each.cancel()
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def _abandon_handlers(self) -> None:
        """Cancel the handlers that are still running, and requeue all unacked messages."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CLEANUP_TIMEOUT):
                if self._tasks:
                    logger.warning("stopping with unfinished messages: %d", len(self._tasks))
                    for task in self._tasks:
                        task.cancel()
                    await asyncio.wait(self._tasks)
                for each in self._subscriptions:
                    await each.close()

    # -- Handling messages

    async def _receive(self, handler: Handler, session: Session, message: IncomingMessage) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        _current_run.set(self)
        try:
            async with self._slots:
                if not (self._is_stopping or message.channel.closed):
                    await self._handle(handler, session, message, task)
        except Exception as error:  # noqa: BLE001 -- the message must not stay unacked
            logger.warning("a message from %r will be redelivered: %s", handler.queue, error)
            self.loop.call_later(REQUEUE_DELAY, _requeue, message)
        finally:
            self._tasks.discard(task)

    async def _handle(
        self, handler: Handler, session: Session, message: IncomingMessage, task: asyncio.Task[Any]
    ) -> None:
        result = failure = None
        try:
            result = await self._call(handler, message)
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:  # includes `sys.exit` and awaiting a cancelled task
            # Before Python 3.13, a failed `TaskGroup` can leave `cancelling()` above 0.
            is_cancelled = isinstance(error, asyncio.CancelledError) and task.cancelling()
            if is_cancelled or self._stop_timed_out.is_set():
                raise
            failure = error
        if message.channel.closed:
            raise LeaseLost("its channel was closed while the handler was running")
        if failure is not None:
            await Outcome(session, handler, message).fail(failure)
        elif message.reply_to:
            await Outcome(session, handler, message).succeed(result)
        if not message.acknowledged:
            message.ack()

    async def _call(self, handler: Handler, message: IncomingMessage) -> Any:
        argument = message if handler.pass_message else decode(message)
        if handler.is_async:
            return await handler.function(argument)
        result = await self._threads.call(handler.function, argument)
        # A decorator or a lambda can hide a coroutine function.
        return await result if result is not None and isawaitable(result) else result


def _requeue(message: IncomingMessage) -> None:
    with suppress(*TRANSPORT_ERRORS):
        if not message.channel.closed:
            message.requeue()
