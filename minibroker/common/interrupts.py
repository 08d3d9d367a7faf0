"""Delays signal handlers while the main thread is in the middle of a change to an embedded broker.

An embedded broker runs in its caller's thread. A handler that raised there, as Ctrl-C does, would
leave the change half done. Each Python handler is therefore wrapped. If its signal arrives while
the main thread holds a broker lock or runs an `uninterruptible` function, the wrapper sets a
profile function, which calls the handler as soon as that is over. No code runs without a signal.

This is the only module that uses `_signal`. The public `signal` module looks up its two functions
there on each call, so replacing them wraps all later handlers, and hides the wrappers from asyncio,
Trio and others that compare the current handler with their own. See "Interrupts" in
`docs/design/model.md`.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # typeshed has no stubs for it
import _thread
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from opcode import opname
from operator import attrgetter
from types import FrameType
from typing import Any

from .green import is_in_hub, patches_threads, suspended_main_frame
from .real_time import monotonic

type Handler = Callable[[int, FrameType | None], object]
MAX_DELAY = 5.0
"""Seconds after which a handler runs anyway, so that a call that hangs can be interrupted.

A call that is blocked in a C function runs no profile function, so it takes a further signal.
"""
RECHECK_INTERVAL = 0.001
"""Seconds between full checks within an `uninterruptible` call, because they slow it down."""
SIGACTION_SIZE = 512
"""A number of bytes that is larger than `struct sigaction` on every system."""
SIG_GET = 2
"""The argument with which `signal` in Windows's C runtime only returns the current handler."""

_set_handler, _get_handler = _signal.signal, _signal.getsignal
_is_installed = False
_locks: set[weakref.ref[Any]] = set()
_marks: dict[int, bool | Callable[[Any], bool]] = {}
"""Whether a function delays handlers, or a test of its `self`, by the ID of its code object."""
_handovers: set[int] = set()
_delayed: dict[int, Handler] = {}
"""The handlers that have yet to be called, by signal. Only the main thread uses this."""


# -- Marking code. A mark costs nothing per call. Of several marked calls, the innermost decides.


def uninterruptible[F: Callable[..., Any]](function: F) -> F:
    """Mark a function whose steps belong together. A handler's exception follows its return."""
    _marks[id(function.__code__)] = True
    return function


def uninterruptible_if_embedded[F: Callable[..., Any]](method: F) -> F:
    """Mark a client's method like `uninterruptible`, but only if `self._is_embedded` is true."""
    _marks[id(method.__code__)] = attrgetter("_is_embedded")
    return method


def hands_over_if_embedded[F: Callable[..., Any]](method: F) -> F:
    """Mark a method like `uninterruptible_if_embedded` whose result the caller must release.

    A handler also waits for the caller's next call, which is inside its `with` or `try` block.
    """
    _handovers.add(id(method.__code__))
    return uninterruptible_if_embedded(method)


def interruptible[F: Callable[..., Any]](function: F) -> F:
    """Mark a function that waits, or calls the application, within an `uninterruptible` one."""
    _marks[id(function.__code__)] = False
    return function


_WEAKREF_CALLBACKS = {
    weakref.finalize.__call__.__code__,
    uninterruptible(vars(weakref.WeakSet())["_remove"]).__code__,  # asyncio's, for each task
    uninterruptible(vars(weakref.WeakValueDictionary())["_remove"]).__code__,
}


def _is_uninterruptible(frame: FrameType | None) -> bool:
    while frame is not None:
        mark = _marks.get(id(frame.f_code))
        if isinstance(mark, bool):
            return mark
        if mark is not None and mark(frame.f_locals["self"]):
            return True
        frame = frame.f_back
    return False


def delay_signals_under(lock: threading.RLock) -> None:
    """Delay signal handlers while the main thread holds `lock`. Any thread may call this.

    The first call wraps the handlers. Until then, marks have no effect.
    """
    _locks.add(weakref.ref(lock, _locks.discard))
    if hasattr(lock.acquire, "__code__"):  # gevent and eventlet use the lock written in Python
        for name in ("acquire", "release", "_acquire_restore"):
            _marks[id(getattr(lock, name).__code__)] = lambda each: weakref.ref(each) in _locks
    try:
        _install()
    except ValueError:  # only the main thread may set a handler
        _install_in_main_thread()


# -- Delaying


@dataclass(slots=True)
class _Wrapper:
    """The handler that Python calls in place of the program's."""

    handler: Handler

    def __call__(self, number: int, frame: FrameType | None) -> None:
        _delayed[number] = self.handler
        profiler = sys.getprofile()
        if profiler is None or isinstance(profiler, _Delay):  # else the program is being profiled
            delay = profiler or _Delay()
            if delay.continues_in(frame):
                if patches_threads():  # a greenlet to run the handler in, if all others sleep
                    _thread.start_new_thread(lambda: None, ())
                sys.setprofile(delay)
                return
            if profiler is not None:
                sys.setprofile(None)
        try:
            _run_delayed(frame)
        except BaseException as error:
            _hide_own_frames(error)
            raise


class _Delay:
    """A profile function that runs the delayed handlers at the first opportunity."""

    def __init__(self) -> None:
        self._start = self._unlocked_at = monotonic()
        self._lock: Any = None
        """The broker lock that the main thread was last seen to hold."""
        self._thread = threading.get_ident()  # under gevent and eventlet, the greenlet
        self._recheck_at = 0.0
        """The time until which only a marked function can end the delay in `_thread`."""
        self._has_handed_over = False

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        if self._recheck_at:
            is_same_call = id(frame.f_code) not in _marks and threading.get_ident() == self._thread
            if is_same_call and monotonic() < self._recheck_at:
                return
            self._recheck_at = 0.0
        is_next_call = self._has_handed_over and event == "c_call"  # it may block
        self._has_handed_over = event == "return" and id(frame.f_code) in _handovers
        if self._has_handed_over or not (is_next_call or _can_raise_at(frame, event)):
            return
        current = frame.f_back if event == "return" else frame
        if self.continues_in(current) or _is_in_finalizer(frame) or is_in_hub():
            return
        tracer = sys.gettrace()
        try:
            _leave_profiling_and_run_delayed(current)
        except BaseException as error:
            _hide_own_frames(error)
            if callable(tracer) and _is_returning(frame):
                tracer(frame, "call", None)  # a second "return" follows, which would upset coverage
            raise

    def continues_in(self, frame: FrameType | None) -> bool:
        """Return whether handlers must wait while the main thread runs `frame`."""
        now = monotonic()
        if self._lock is None or not _is_held(self._lock):
            self._lock = _held_lock()
        if self._lock is not None:  # a long operation ends between two of its time slices
            return now < self._unlocked_at + MAX_DELAY
        self._unlocked_at = now
        if now >= self._start + MAX_DELAY:
            return False
        if not _is_uninterruptible(frame):
            return _is_uninterruptible(suspended_main_frame())  # the hub would throw into it
        if threading.get_ident() == self._thread:
            self._recheck_at = now + RECHECK_INTERVAL
        return True


def _held_lock() -> object:
    locks = [each() for each in _locks.copy()]
    return next((each for each in locks if each is not None and _is_held(each)), None)


def _is_held(lock: Any) -> bool:
    """Return whether this thread holds `lock`, under gevent or eventlet in any of its greenlets."""
    return bool(lock._is_owned()) or getattr(lock, "_owner", None) is not None


def _can_raise_at(frame: FrameType, event: str) -> bool:
    """Return false just before a C call and at a `yield` or `await`, as for Python's own checks."""
    if event not in {"call", "return"}:
        return event == "c_return"
    can_yield = frame.f_code.co_flags & (CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR)
    return not can_yield or _is_returning(frame)


def _is_returning(frame: FrameType) -> bool:
    return opname[frame.f_code.co_code[frame.f_lasti]].startswith("RETURN_")


def _is_in_finalizer(frame: FrameType | None) -> bool:
    """Return whether Python would ignore an exception from `frame`."""
    while frame is not None:
        if frame.f_code.co_name == "__del__" or frame.f_code in _WEAKREF_CALLBACKS:
            return True
        frame = frame.f_back
    return isinstance(sys.exception(), GeneratorExit)


def _hide_own_frames(error: BaseException) -> None:
    """Remove this module from the traceback. A bare `raise` does not add its frame again."""
    entry = error.__traceback__
    while entry is not None and entry.tb_frame.f_globals is globals():
        entry = entry.tb_next
    error.with_traceback(entry)


def _leave_profiling_and_run_delayed(frame: FrameType | None) -> None:
    """Run the handlers with tracing enabled, so that they can be debugged or delay others."""
    sys.setprofile(None)
    sys.call_tracing(_run_delayed, (frame,))


@interruptible
def _run_delayed(frame: FrameType | None) -> None:
    number = next(iter(_delayed.copy()), 0)
    try:
        if (handler := _delayed.pop(number, None)) is not None:  # else a later signal has run it
            handler(number, frame)
    finally:
        if _delayed:
            _run_delayed(frame)


# -- Wrapping


def _install() -> None:
    global _is_installed  # noqa: PLW0603 -- the process has one set of handlers
    if _is_installed:
        return
    _signal.signal, _signal.getsignal = _wrap_and_set, _get_unwrapped
    for number in _signal.valid_signals():
        if callable(handler := _get_handler(number)):
            with _c_handler_preserved(number):
                _wrap_and_set(number, handler)
    _is_installed = True


def _wrap_and_set(number: int, handler: Any) -> object:
    wrapped = _Wrapper(_unwrap(handler)) if callable(handler) else handler
    return _unwrap(_set_handler(number, wrapped))


def _get_unwrapped(number: int) -> object:
    return _unwrap(_get_handler(number))


def _unwrap(handler: Any) -> Any:
    return handler.handler if isinstance(handler, _Wrapper) else handler


@contextmanager
def _c_handler_preserved(number: int) -> Iterator[None]:
    """Restore what setting a handler resets, such as `faulthandler.register` and `siginterrupt`."""
    if (ctypes := _import_ctypes()) is None:
        yield
    elif os.name == "nt":
        c_signal = ctypes.CDLL("ucrtbase").signal
        c_signal.restype, c_signal.argtypes = ctypes.c_void_p, [ctypes.c_int, ctypes.c_void_p]
        handler = c_signal(number, SIG_GET)
        yield
        c_signal(number, handler)
    else:
        sigaction, action = ctypes.CDLL(None).sigaction, ctypes.create_string_buffer(SIGACTION_SIZE)
        sigaction(number, None, action)
        yield
        sigaction(number, action, None)


class _PendingInstall:
    """The argument of a pending call to `PyObject_IsTrue`, whose result of 0 means success."""

    def __bool__(self) -> bool:
        _install()
        return False


_pending_install = _PendingInstall()


@cache  # Python has room for only 32 pending calls
def _install_in_main_thread() -> None:
    """Make the main thread call `_install` as soon as it runs Python code again."""
    if not hasattr(ctypes := _import_ctypes(), "pythonapi"):
        return
    api = ctypes.pythonapi  # an item, unlike an attribute, is not shared with other libraries
    current, main = api["PyInterpreterState_Get"], api["PyInterpreterState_Main"]
    current.restype = main.restype = ctypes.c_void_p
    if current() == main():  # other interpreters receive no signals
        api["Py_AddPendingCall"](api.PyObject_IsTrue, ctypes.py_object(_pending_install))


def _import_ctypes() -> Any:
    with suppress(ImportError):  # Python can be built without it
        import ctypes  # noqa: PLC0415 -- a program that only talks to a server does not need it

        return ctypes
    return None


if hasattr(os, "register_at_fork"):  # not on platforms without fork
    os.register_at_fork(after_in_child=_delayed.clear)
