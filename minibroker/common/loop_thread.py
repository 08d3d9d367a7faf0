"""An asyncio event loop in its own thread, with blocking calls into it."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue
from typing import Any
from weakref import finalize

from . import exits, threads
from .green import join_thread, new_queue
from .real_time import call_soon_unless_closed, new_event_loop

type CleanUp = Callable[[], Awaitable[None]]
CLOSE_TIMEOUT = 5.0
"""Seconds that `close` waits for the cancelled tasks."""
EXIT_TIMEOUT = 2.0
"""Seconds that the exit of the interpreter waits for a loop to end."""
FROM_OWN_THREAD = (
    "cannot call a client from its own background thread. In a logging handler, filter out the "
    "records of the loggers `minibroker`, `minibroker_client` and `asyncio`"
)
_asyncio_logger = logging.getLogger("asyncio")


class LoopEndedError(Exception):
    """The event loop was closed, or its thread exists only in the parent of this forked process."""


@dataclass(slots=True)
class _Call[T]:
    coroutine: Coroutine[Any, Any, T]
    claim: threading.Lock
    """Taken for good by the loop, which starts the coroutine, or by the caller after a stop."""
    done: SimpleQueue[tuple[T] | BaseException | None]
    """Not a `Future`: a badly timed Ctrl-C leaves its lock in an inconsistent state."""
    task: asyncio.Task[T] | None = None

    def finish(self, task: asyncio.Task[T]) -> None:
        # The caller must not free the task: Python ignores a Ctrl-C in its weakref callback.
        self.task = None
        if task.cancelled():
            self.done.put(LoopEndedError("the connection was closed during the call"))
        else:
            error = task.exception()
            self.done.put((task.result(),) if error is None else error)

    def cancel(self) -> None:
        if self.task is None:
            self.coroutine.close()
        else:
            self.task.cancel()


class LoopThread:
    """An event loop that runs until it is closed or garbage-collected, or until the exit.

    Thread-safe. A signal handler may raise at any point of a method, so callers hold no lock: its
    exception can leak one even from a `with` statement.
    """

    def __init__(self, name: str, clean_up: CleanUp | None = None) -> None:
        """Start the thread. When it is stopped, it awaits `clean_up` and then cancels its tasks."""
        if exits.has_exited:
            raise RuntimeError(exits.TOO_LATE)
        self._runner = runner = _Runner(name, clean_up)
        # The thread has no reference to this object, so that it can be garbage-collected.
        finalize(self, runner.stop).atexit = False
        runner.start()

    @property
    def is_stopped(self) -> bool:
        """Whether the loop rejects calls. It may still be cleaning up."""
        return self._runner.is_stopped

    def call[T](self, coroutine: Coroutine[Any, Any, T], timeout: float | None = None) -> T:
        """Run a coroutine in the loop and return its result. Interrupting the wait cancels it.

        So does the end of `timeout`, which raises `queue.Empty` even if the loop is blocked.
        """
        runner = self._runner
        if runner.thread.ident == threading.get_ident() and runner.is_running():
            coroutine.close()
            raise RuntimeError(FROM_OWN_THREAD)
        call: _Call[T] = _Call(coroutine, threading.Lock(), new_queue())
        try:
            if is_running := runner.is_running():
                call_soon_unless_closed(runner.loop, runner.start_task, call)
            is_too_late = (runner.is_stopped or not is_running) and call.claim.acquire(False)
            outcome = None if is_too_late else call.done.get(timeout=timeout)
        except BaseException:
            # The interrupt can come anywhere above. Only the loop can see if the task has started.
            if runner.is_running():
                call_soon_unless_closed(runner.loop, call.cancel)
            raise
        if outcome is None:
            coroutine.close()
            raise LoopEndedError("the connection is closed")
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome[0]

    def stop(self) -> None:
        """Make the loop clean up and end, without waiting. Idempotent."""
        self._runner.stop()

    def close(self) -> None:
        """Stop the loop, and wait for its clean-up and its thread. Idempotent."""
        runner = self._runner
        runner.stop()
        if runner.pid == os.getpid() and not exits.has_exited:
            runner.cleaned_up.wait()
            join_thread(runner.thread, CLOSE_TIMEOUT)


class _Runner:
    """The part of a `LoopThread` that its thread keeps alive."""

    def __init__(self, name: str, clean_up: CleanUp | None) -> None:
        # asyncio imports and logs here, so an interrupt could leak a global lock.
        self.loop, self.pid = threads.call("minibroker-setup", _new_loop), os.getpid()
        self.is_stopped = False
        self.cleaned_up = threads.Latch()
        self.clean_up, self._stop_requested = clean_up, asyncio.Event()
        self.thread = threading.Thread(target=self._run, name=name, daemon=True)

    def is_running(self) -> bool:
        return not self.is_stopped and self.pid == os.getpid()

    def start(self) -> None:
        try:
            threads.start(self.thread)
        finally:
            if self.thread.ident is None:
                self.loop.close()

    def stop(self) -> None:
        if self.pid != os.getpid():
            return
        try:
            self.is_stopped = True
            call_soon_unless_closed(self.loop, self._stop_requested.set)
        except BaseException:  # an interrupt must not leave the loop running
            call_soon_unless_closed(self.loop, self._stop_requested.set)
            raise

    def start_task(self, call: _Call[Any]) -> None:
        if self.is_stopped or not call.claim.acquire(False):
            call.done.put(None)
        else:
            call.task = asyncio.ensure_future(call.coroutine)
            call.task.add_done_callback(call.finish)

    def _run(self) -> None:
        _runners.add(self)
        try:
            # Under gevent and eventlet, `run_forever` or `set_event_loop` would expose the loop to
            # every greenlet, and Django rejects database queries while a loop is running.
            self.loop.run_until_complete(self._serve())
            self.loop.close()
        finally:
            self.is_stopped = True
            self.cleaned_up.set()
            _runners.discard(self)

    async def _serve(self) -> None:
        await self._stop_requested.wait()
        if self.clean_up is not None:
            await self.clean_up()
        self.cleaned_up.set()
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _new_loop() -> asyncio.AbstractEventLoop:
    # asyncio logs its choice of a selector, which would re-enter a logging handler that sends jobs.
    def is_other_record(record: logging.LogRecord) -> bool:
        return not str(record.msg).startswith(("Using selector", "Using proactor"))

    _asyncio_logger.addFilter(is_other_record)
    try:
        loop = new_event_loop()
    finally:
        _asyncio_logger.removeFilter(is_other_record)
    # The default executor, which looks up host names, rejects calls once the main thread has ended.
    loop.run_in_executor = lambda _, function, *args: in_thread(partial(function, *args))  # type: ignore[method-assign]  # see above
    return loop


def in_thread[T](function: Callable[[], T]) -> asyncio.Future[T]:
    """Call a function in a new thread. Unlike `asyncio.to_thread`, this works during the exit."""
    return asyncio.wrap_future(threads.submit("minibroker-to-thread", function))


def _end_all(with_clean_up: bool) -> None:
    for runner in list(_runners):
        if (runner.clean_up is not None) != with_clean_up:
            continue
        if runner.pid == os.getpid():
            runner.stop()
            # Python would freeze the thread in the middle of its clean-up.
            join_thread(runner.thread, EXIT_TIMEOUT)
        if not runner.loop.is_closed():  # the tasks are destroyed unfinished
            runner.loop.set_exception_handler(lambda *_: None)


_runners: set[_Runner] = set()
# A job client's clean-up uses its connections, and closing one of those may use its driver's loop.
exits.at_exit(exits.CLIENTS, partial(_end_all, with_clean_up=True))
exits.at_exit(exits.EVENT_LOOPS, partial(_end_all, with_clean_up=False))
