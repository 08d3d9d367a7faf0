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
from dataclasses import dataclass
from functools import partial, wraps
from types import FrameType
from typing import Any, NamedTuple, Protocol

from ...common import threads
from ..libraries import APPLICATION_ROLES, Role, callers, module_of, role_of
from .installer import Function, Patch, install, release, uvloop_class

KIT_THREAD = "minibroker-fault"
"""The name of the threads that apply faults."""
BROKER_THREADS = frozenset({"minibroker-log", "minibroker-server", "minibroker-ticker"})
"""The names of the broker's own threads, which only react to other threads."""
type Party = tuple[str, bool]


class ConsumerCrashed(SystemExit):
    """Ends the code of a consumer that a fault has crashed.

    Applications do not catch `SystemExit`, and it is the only exception besides
    `KeyboardInterrupt` that ends an event loop.
    """


class HandedOffWork(Protocol):
    """The work that a consumer passes to pools, threads and tasks; see `consumers.handoffs`."""

    discarded: int
    survivors: dict[object, str]

    def of_function(self, function: Function) -> Function:
        """Return a function that calls `function`, unless the consumer crashes first."""
        ...

    def of_coroutine(self, work: Any) -> Any:
        """Return a coroutine that awaits `work`, unless the consumer crashes first."""


class Supervised(Protocol):
    """A consumer that the test kit has started, and can crash: a thread's run, or a process."""

    @property
    def exit_error(self) -> BaseException | None:
        """The exception that has ended the consumer before it was stopped, if any."""
        ...

    @property
    def handoffs(self) -> HandedOffWork | None:
        """The work that a crash must end, unless no crash is expected or in progress."""
        ...

    @property
    def is_stopped(self) -> bool:
        """Whether the test has stopped the consumer."""
        ...

    @property
    def has_ended(self) -> bool:
        """Whether the consumer has exited and will not be started again."""
        ...

    def on_acks(self, count: int) -> None:
        """Record that the broker has processed this many acks from the consumer."""

    def crash(self) -> None:
        """End the consumer, and start it again. Does not block."""


class SupervisedProcess(Supervised, Protocol):
    """An application in processes of its own: a `processes.supervised.ApplicationProcess`."""

    start_up_seconds: float
    ready_time: float | None

    def _may_have_children(self) -> bool: ...

    def _kill_children(self) -> bool: ...


class Owner(Supervised, Protocol):
    """One run of a background consumer, to which its threads, tasks and connections belong."""

    crashed: bool
    """Whether a fault has crashed the run, so that it must not connect again."""
    is_forced_to_exit: bool
    """Whether the run was stopped but did not exit, so that it must not connect anywhere."""
    thread: threading.Thread

    @property
    def is_cancellable(self) -> bool:
        """Whether the run is a coroutine, which a crash cancels without `ConsumerCrashed`."""
        ...

    def on_error(self, error: BaseException) -> None:
        """Record an exception that a callback or thread did not handle."""

    def expects(self, error: BaseException) -> bool:
        """Return whether a handler of the consumer may raise this exception now."""
        ...

    def watch_future(self, future: Any) -> None:
        """Record the exception of a task or future, unless other code retrieves it."""


@dataclass(slots=True, eq=False)
class Lifetime:
    """One run of a test or of a wider fixture, to which threads, tasks and connections belong."""

    fixture: object = None
    is_abandoned: bool = False
    """Whether the run has failed before its clean-up, so that its threads must not reconnect."""
    is_rerun: bool = False


class Origin(NamedTuple):
    """The party for which some code runs."""

    owner: Owner | None = None
    is_test: bool | None = None
    """Whether the test's own code is responsible. `None` unless a classifier has decided."""
    site: str = ""
    """The name of the responsible function, with its module, or the command of `process`."""
    lifetime: Lifetime | None = None
    process: SupervisedProcess | None = None

    @property
    def supervised(self) -> Supervised | None:
        """The consumer that a fault can crash, if any."""
        return self.owner or self.process

    @property
    def party(self) -> Party:
        """A key for the process, consumer or test code, which is the same in every rerun.

        All other code of the application is one party, whichever of its functions connects.
        """
        return self.site if self.supervised or self.is_test else "", bool(self.is_test)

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
_classifiers: list[tuple[Callable[[FrameType], Origin | None], Lifetime]] = []


def _inherited_origin() -> Origin:
    """Return the origin of the task or thread. A callback has only that of its thread."""
    origin = _inherited.get()
    if origin is UNKNOWN:
        return getattr(threading.current_thread(), "_minibroker_origin", UNKNOWN)
    return origin


def set_thread_origin(origin: Origin) -> None:
    """Set the origin of the calling thread."""
    vars(threading.current_thread())["_minibroker_origin"] = origin


def owner_of_thread(thread: threading.Thread) -> Owner | None:
    """Return the run of the background consumer that has started a thread, if any."""
    origin: Origin = getattr(thread, "_minibroker_origin", UNKNOWN)
    return origin.owner


def error_of_thread(thread: threading.Thread) -> BaseException | None:
    """Return the exception that has ended a thread, if that thread had an origin."""
    return getattr(thread, "_minibroker_error", None)


def current_owner() -> Owner | None:
    """Return the run of the background consumer that the calling code belongs to, if any."""
    return _inherited_origin().owner


def current_origin() -> Origin:
    """Return the origin of the calling code."""
    origin = _inherited_origin()
    for classify, lifetime in _classifiers[-1:] if origin.owner is None else ():
        if (found := classify(sys._getframe())) is not None:
            inherited = origin.lifetime
            # The test's thread may still have the context of an earlier run.
            is_main = threading.current_thread() is threading.main_thread()
            is_stale = inherited is None or (is_main and inherited.is_abandoned)
            return found._replace(lifetime=lifetime if is_stale else inherited)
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
def classifying(
    classify: Callable[[FrameType], Origin | None], lifetime: Lifetime
) -> Iterator[None]:
    """Distinguish the test from the application within a `with` block.

    `classify` receives the innermost frame. It returns the origin that the stack shows, or `None`
    if the inherited origin applies.
    """
    track_origins(lifetime)
    _classifiers.append((classify, lifetime))
    try:
        yield
    finally:
        _classifiers.remove((classify, lifetime))
        release(lifetime)


def track_origins(holder: object) -> None:
    """Make new threads and tasks inherit their origin, until `holder` is released."""
    patches: list[Patch] = [
        (threading.Thread, "start", _wrap_start),
        (threads, "start", _wrap_safe_start),
        (ThreadPoolExecutor, "submit", _wrap_submit),
        (asyncio, "run_coroutine_threadsafe", _wrap_run_coroutine),
    ]
    for loop in filter(None, [asyncio.BaseEventLoop, uvloop_class()]):
        patches += [(loop, name, _wrap_create_task) for name in ("create_task", "run_in_executor")]
    install(holder, patches)


def _handoffs_of(origin: Origin, is_direct: bool = False) -> HandedOffWork | None:
    """Return the consumer's handoffs if its own code, and not its client, is handing off work.

    With `is_direct`, a call by the standard library does not count.
    """
    if origin.owner is None or (handoffs := origin.owner.handoffs) is None:
        return None
    for frame in callers(sys._getframe()):
        if module_of(frame).startswith("minibroker.testing.patches"):
            continue
        if is_direct or role_of(frame) is not Role.RUNTIME or module_of(frame) == "asyncio.events":
            return handoffs if role_of(frame) in APPLICATION_ROLES else None
    return None


def _wrap_start(real: Function) -> Function:
    @wraps(real)
    def start(self: Any) -> None:
        origin = current_origin()
        if origin is not UNKNOWN and self.name not in {KIT_THREAD, *BROKER_THREADS}:
            is_main = origin.owner is not None and origin.owner.thread is threading.current_thread()
            if is_main and origin.must_exit:
                raise ConsumerCrashed  # it is reconnecting with a client that has an I/O thread
            if origin.lifetime is not None and origin.lifetime.is_rerun:
                self.daemon = True  # a failed rerun may never stop it
            handoffs = _handoffs_of(origin, is_direct=True)  # a pool's own threads must start
            _run_for(self, self.run if handoffs is None else handoffs.of_function(self.run), origin)
        real(self)

    return start


def _wrap_safe_start(real: Function) -> Function:
    @wraps(real)
    def start(thread: threading.Thread) -> None:
        thread.start()  # the helper thread would hide the origin

    return start


def _run_for(thread: Any, real: Function, origin: Origin) -> None:
    def run() -> None:
        del thread.run  # breaks the reference cycle
        set_thread_origin(origin)
        try:
            real()
        except ConsumerCrashed:
            pass
        except Exception as error:
            thread._minibroker_error = error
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
        if arguments and (handoffs := _handoffs_of(origin)):
            arguments = handoffs.of_coroutine(arguments[0]), *arguments[1:]
        with _running_for(origin):
            return _watched(real(self, *arguments, **options), origin)

    return create_task


def _wrap_run_coroutine(real: Function) -> Function:
    @wraps(real)
    def run_coroutine_threadsafe(coro: Any, loop: Any) -> Any:
        origin = _inherited_origin()
        if handoffs := _handoffs_of(origin):
            coro = handoffs.of_coroutine(coro)
        return _watched(real(coro, loop), origin)

    return run_coroutine_threadsafe


def _wrap_submit(real: Function) -> Function:
    @wraps(real)
    def submit(self: Any, function: Function, /, *arguments: Any, **options: Any) -> Any:
        origin = current_origin()
        if handoffs := _handoffs_of(origin):
            function = handoffs.of_function(function)
        if origin is not UNKNOWN:  # the pool's threads may belong to another party
            function = partial(_call_for, origin, function)
        return _watched(real(self, function, *arguments, **options), origin)

    return submit


def _call_for(origin: Origin, function: Function, /, *arguments: Any, **options: Any) -> Any:
    with _running_for(origin):
        return function(*arguments, **options)


def _watched(future: Any, origin: Origin) -> Any:
    if origin.owner is not None:
        origin.owner.watch_future(future)
    return future
