"""An asyncio event loop in its own thread, with blocking calls into it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, TypeVar
from weakref import finalize

from .green import new_queue
from .real_time import new_event_loop

T = TypeVar("T")
EXIT_TIMEOUT = 2.0
"""Seconds that the exit of the interpreter waits for the cancelled tasks."""


class LoopEndedError(Exception):
    """The event loop was closed, or its thread exists only in the parent of this forked process."""


class LoopThread:
    """An event loop that runs until this object is closed or garbage-collected. Thread-safe."""

    def __init__(self, name: str, owner: object = None) -> None:
        """Start the thread. It keeps the `owner` of its tasks alive until they have cleaned up."""
        loop = new_event_loop()
        self._loop = loop
        self._lock = threading.RLock()  # a signal handler may call in while its thread holds it
        stopped: asyncio.Future[None] = loop.create_future()
        self._thread = threading.Thread(target=_run, args=(stopped, owner), name=name, daemon=True)
        self._thread.start()
        # The thread has no reference to this object, so that it can be garbage-collected.
        self._end = finalize(self, _stop, stopped, self._thread)

    def call(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the loop and return its result. Interrupting the wait cancels it."""
        # Not a `Future`: a badly timed Ctrl-C leaves its lock in an inconsistent state.
        done: SimpleQueue[asyncio.Task[T]] = new_queue()
        tasks: list[asyncio.Task[T]] = []
        try:
            with self._lock:
                if self._is_running():
                    with suppress(RuntimeError):  # a signal handler has just called `close`
                        self._loop.call_soon_threadsafe(_start_task, coroutine, done, tasks)
                if not self._is_running() and not tasks:
                    coroutine.close()
                    raise LoopEndedError("the connection is closed")
            task = done.get()
        except BaseException:
            # The interrupt can come anywhere above. Only the loop can see if the task has started.
            if self._end.alive:
                self._loop.call_soon_threadsafe(_cancel, tasks)
            raise
        if task.cancelled():
            raise LoopEndedError("the connection was closed during the call")
        return task.result()

    def _is_running(self) -> bool:
        return self._end.alive and self._thread.is_alive()

    def stop(self) -> None:
        """Stop the loop and cancel its tasks, without waiting."""
        with self._lock:
            self._end()

    def close(self) -> None:
        """Stop the loop, cancel its tasks, and wait for the thread to end."""
        self.stop()
        self._thread.join(5)


def _start_task(
    coroutine: Coroutine[Any, Any, T], done: SimpleQueue[Any], tasks: list[Any]
) -> None:
    task = asyncio.ensure_future(coroutine)
    tasks.append(task)
    task.add_done_callback(done.put)


def _cancel(tasks: list[asyncio.Task[Any]]) -> None:
    for task in tasks:
        task.cancel()


def _run(stopped: asyncio.Future[None], _owner: object) -> None:
    # Under gevent and eventlet, `run_forever` or `set_event_loop` would expose the loop to every
    # greenlet, and Django rejects database queries while a loop is running.
    loop = stopped.get_loop()
    loop.run_until_complete(stopped)
    tasks = asyncio.all_tasks(loop)
    for task in tasks:
        task.cancel()
    loop.run_until_complete(_wait_for(tasks))  # even without tasks: their callbacks may be pending
    loop.close()


async def _wait_for(tasks: set[asyncio.Task[Any]]) -> None:
    await asyncio.gather(*tasks, return_exceptions=True)


def _stop(stopped: asyncio.Future[None], thread: threading.Thread) -> None:
    loop = stopped.get_loop()
    if not loop.is_closed():
        loop.call_soon_threadsafe(stopped.set_result, None)
    if not threading.main_thread().is_alive() and thread is not threading.current_thread():
        thread.join(EXIT_TIMEOUT)  # Python would freeze it in the middle of its clean-up
        if thread.is_alive():  # a server does not answer, so the tasks are destroyed unfinished
            loop.set_exception_handler(lambda *_: None)
