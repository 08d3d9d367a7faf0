"""Starts and awaits threads, although a signal handler may raise or the process may be exiting.

`threading` does not allow for the former. An exception in `Thread.start` or `Event.wait` can leak a
lock.
"""

from __future__ import annotations

import _thread
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from queue import Empty, SimpleQueue

from .green import join_thread, new_queue

POLL_INTERVAL = 0.5
"""Seconds between checks of a latch. An interrupted waiter may not pass its wake-up on."""


class Latch:
    """An event without a lock, so that a signal handler that interrupts a wait may also wait."""

    def __init__(self) -> None:
        self.is_set = False
        self._wakeups: SimpleQueue[None] = new_queue()

    def set(self) -> None:
        """Wake all waiting threads, now and in future."""
        self.is_set = True
        self._wakeups.put(None)

    def wait(self, timeout: float | None = None) -> bool:
        """Wait at most `timeout` seconds for `set`, and return whether it was called."""
        while not self.is_set:
            with suppress(Empty):
                self._wakeups.get(timeout=POLL_INTERVAL if timeout is None else timeout)
                self._wakeups.put(None)  # for the next thread
            if timeout is not None:
                break
        return self.is_set


def start(thread: threading.Thread) -> None:
    """Start a thread from a short-lived helper thread, in which no signal handler runs.

    After an exception, `thread.ident` is `None` only if the thread will never run.
    """
    claim, done = threading.Lock(), Latch()
    errors: list[Exception] = []

    def start_unless_claimed() -> None:
        if claim.acquire(blocking=False):
            try:
                thread.start()
            except Exception as error:  # noqa: BLE001 -- raised by the caller
                errors.append(error)
            done.set()

    try:
        _thread.start_new_thread(copy_context().run, (start_unless_claimed,))
        done.wait()
    except BaseException:
        if not claim.acquire(blocking=False):
            done.wait()
        raise
    if errors:
        raise errors.pop()


def call[T](name: str, function: Callable[[], T], timeout: float | None = None) -> T:
    """Call a function in a new thread, where no signal handler interrupts it, and wait for it.

    Raises:
        TimeoutError: The function is still running after `timeout` seconds.
    """
    results: list[T] = []
    errors: list[Exception] = []

    def run() -> None:
        try:
            results.append(function())
        except Exception as error:  # noqa: BLE001 -- raised by the caller
            errors.append(error)

    thread = threading.Thread(target=run, name=name, daemon=True)
    try:
        start(thread)
    except PythonFinalizationError:
        return function()
    join_thread(thread, timeout)
    if errors:
        raise errors.pop()
    if not results:
        raise TimeoutError
    return results[0]


def submit[T](name: str, function: Callable[[], T]) -> Future[T]:
    """Call a function in a new daemon thread, or in this one if the exit forbids new threads.

    Unlike a `ThreadPoolExecutor`, this still works after the main thread has ended.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 -- raised by the future
            future.set_exception(error)

    try:
        threading.Thread(target=run, name=name, daemon=True).start()
    except PythonFinalizationError:
        run()
    return future
