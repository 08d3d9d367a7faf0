"""Tracks on whose behalf a thread or task runs: a background consumer, the application or the test.

Clients connect and run callbacks in threads and tasks of their own, whose stacks do not show who
created them. A new thread or task therefore inherits the origin of the code that starts it.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from types import FrameType
from typing import Any, NamedTuple, Protocol

from .installer import Function, Patch, install, release, uvloop_class

KIT_THREAD = "minibroker-fault"
"""The name of the threads that apply faults."""
BROKER_THREADS = frozenset({"minibroker-log", "minibroker-server", "minibroker-ticker"})
"""The names of the broker's own threads, which only react to other threads."""


class ConsumerCrashed(SystemExit):
    """Ends the code of a consumer that a fault has crashed.

    Applications do not catch `SystemExit`, and it is the only exception besides
    `KeyboardInterrupt` that ends an event loop.
    """


class Owner(Protocol):
    """One run of a background consumer, to which its threads, tasks and connections belong."""

    crashed: bool
    """Whether a fault has crashed the run, so that it must not connect again."""
    thread: threading.Thread

    @property
    def has_ended(self) -> bool:
        """Whether the consumer has exited and will not be started again."""
        ...

    @property
    def exit_error(self) -> BaseException | None:
        """The exception that has ended the consumer, if any."""
        ...

    @property
    def is_cancellable(self) -> bool:
        """Whether the run is a coroutine, which a crash cancels without `ConsumerCrashed`."""
        ...

    def on_error(self, error: BaseException) -> None:
        """Record an exception that a callback or thread did not handle."""

    def watch_future(self, future: Any) -> None:
        """Record the exception of a task or future, unless other code retrieves it."""

    def on_acks(self, count: int) -> None:
        """Record that the broker has processed this many acks from the run."""

    def crash(self) -> None:
        """End the run, and start the consumer again. Does not block."""


class Origin(NamedTuple):
    """The party for which some code runs."""

    owner: Owner | None = None
    is_test: bool | None = None
    """Whether the test's own code is responsible. `None` unless a classifier has decided."""

    @property
    def is_crashed(self) -> bool:
        """Whether the code belongs to a consumer that a fault has crashed."""
        return self.owner is not None and self.owner.crashed

    @property
    def must_exit(self) -> bool:
        """Whether the code has crashed, and only `ConsumerCrashed` can end it."""
        return self.owner is not None and self.owner.crashed and not self.owner.is_cancellable


UNKNOWN = Origin()
_inherited: ContextVar[Origin] = ContextVar("minibroker_origin", default=UNKNOWN)
_classifiers: list[Callable[[FrameType], bool | None]] = []


def _inherited_origin() -> Origin:
    """Return the origin of the task or thread. A callback has only that of its thread."""
    origin = _inherited.get()
    if origin is UNKNOWN:
        return getattr(threading.current_thread(), "_minibroker_origin", UNKNOWN)
    return origin


def set_thread_origin(origin: Origin) -> None:
    """Set the origin of the calling thread."""
    vars(threading.current_thread())["_minibroker_origin"] = origin


def current_owner() -> Owner | None:
    """Return the run of the background consumer that the calling code belongs to, if any."""
    return _inherited_origin().owner


def current_origin() -> Origin:
    """Return the origin of the calling code."""
    origin = _inherited_origin()
    if origin.owner is None:
        for classify in _classifiers[-1:]:
            if (is_test := classify(sys._getframe())) is not None:
                return Origin(None, is_test)
    return origin


@contextmanager
def _running_for(origin: Origin) -> Iterator[None]:
    """Set the origin that new tasks inherit within a `with` block."""
    token = _inherited.set(origin)
    try:
        yield
    finally:
        _inherited.reset(token)


@contextmanager
def classifying(classify: Callable[[FrameType], bool | None]) -> Iterator[None]:
    """Distinguish the test from the application within a `with` block.

    `classify` receives the innermost frame. It returns whether the stack belongs to the test, or
    `None` if the inherited origin applies.
    """
    track_origins(classify)
    _classifiers.append(classify)
    try:
        yield
    finally:
        _classifiers.remove(classify)
        release(classify)


def track_origins(holder: object) -> None:
    """Make new threads and tasks inherit their origin, until `holder` is released."""
    patches: list[Patch] = [
        (threading.Thread, "start", _wrap_start),
        (ThreadPoolExecutor, "submit", _wrap_submit),
        (asyncio, "run_coroutine_threadsafe", _wrap_submit),
    ]
    for loop in filter(None, [asyncio.BaseEventLoop, uvloop_class()]):
        patches += [(loop, name, _wrap_create_task) for name in ("create_task", "run_in_executor")]
    install(holder, patches)


def _wrap_start(real: Function) -> Function:
    @wraps(real)
    def start(self: Any) -> None:
        origin = current_origin()
        if origin is not UNKNOWN and self.name not in {KIT_THREAD, *BROKER_THREADS}:
            is_main = origin.owner is not None and origin.owner.thread is threading.current_thread()
            if is_main and origin.must_exit:
                raise ConsumerCrashed  # it is reconnecting with a client that has an I/O thread
            _run_for(self, origin)
        real(self)

    return start


def _run_for(thread: Any, origin: Origin) -> None:
    real = thread.run

    def run() -> None:
        del thread.run  # breaks the reference cycle
        set_thread_origin(origin)
        try:
            real()
        except ConsumerCrashed:
            pass
        except Exception as error:
            if origin.owner is None or origin.owner.has_ended:
                raise
            origin.owner.on_error(error)

    thread.run = run


def _wrap_create_task(real: Function) -> Function:
    @wraps(real)
    def create_task(self: Any, *arguments: Any, **options: Any) -> Any:
        origin = current_origin()
        if origin is UNKNOWN:
            return real(self, *arguments, **options)
        with _running_for(origin):
            task = real(self, *arguments, **options)
        if origin.owner is not None:
            origin.owner.watch_future(task)
        return task

    return create_task


def _wrap_submit(real: Function) -> Function:
    @wraps(real)
    def submit(*arguments: Any, **options: Any) -> Any:
        future = real(*arguments, **options)
        if (owner := current_owner()) is not None:
            owner.watch_future(future)
        return future

    return submit
