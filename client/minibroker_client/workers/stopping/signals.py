"""Stops all workers of the process on SIGTERM or SIGINT, while one runs in the main thread."""

from __future__ import annotations

import _thread
import asyncio
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any
from weakref import ref

from ..common import POLL_INTERVAL
from .deadlines import Stoppable, StopWatcher, exit_if_stuck

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


class _Listener:
    """The installed signal handlers. A signal handler cannot take locks.

    Python runs signal handlers in the main thread, which a coroutine may block in native code. A
    thread therefore also reads the signals from the wake-up descriptor, if that is not in use.
    """

    def __init__(self) -> None:
        self.foreground: list[Stoppable] = []
        """The runs that are inside `stop_on_signals`."""
        self.signalled: list[Stoppable] = []
        self._main_loop = asyncio._get_running_loop()
        self._first_receivers: dict[int, object] = {}
        self._previous: dict[int, Any] = {}
        self._wakeup: socket.socket | None = None

    def install(self) -> None:
        self._previous = catch_signals(partial(self._receive, count()))
        if self._main_loop is None:
            return
        reader, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)
        reader.setblocking(True)
        threading.Thread(target=self._read, args=[reader], name="signals", daemon=True).start()
        if (other := signal.set_wakeup_fd(self._wakeup.fileno())) != -1:
            signal.set_wakeup_fd(other)

    def uninstall(self) -> None:
        for number, previous in self._previous.items():
            signal.signal(number, previous or signal.SIG_DFL)
        self.release_wakeup()

    def release_wakeup(self) -> None:
        if self._wakeup is not None:
            if (current := signal.set_wakeup_fd(-1)) != self._wakeup.fileno():
                signal.set_wakeup_fd(current)
            self._wakeup.close()

    def _read(self, reader: socket.socket) -> None:
        counter = count()
        with reader, suppress(OSError):
            while data := reader.recv(1):
                if signal.getsignal(data[0]) is _state.handler:
                    self._receive(counter)

    def _receive(self, counter: Iterator[int], *_: object) -> None:
        index = next(counter)
        runs = running_workers()
        if not runs or self._first_receivers.setdefault(index, counter) is not counter:
            return
        self.signalled = runs
        is_in_hurry = all(run.is_stopping for run in self.foreground)
        for run in runs:
            run.request_stop(
                0 if index or (is_in_hurry and run.is_stopping) else None, is_signal=True
            )
        # `Thread.start` blocks, which gevent forbids in a signal handler.
        _thread.start_new_thread(exit_if_stuck, (runs, self._main_loop))


class _Forking(threading.local):
    mask: Iterable[int] | None = None
    """The thread's signal mask, if a fork hook has changed it."""


class _ProcessState:
    """The workers and signal handlers of this process, which a forked child must not inherit."""

    def __init__(self) -> None:
        self.runs: set[ref[Stoppable]] = set()
        self.listener: _Listener | None = None
        self.handler: object = None
        self._forking = _Forking()

    def before_fork(self) -> None:
        # Python discards a signal that a child receives before its fork hooks have run.
        self._forking.mask = None
        if self.handler is not None and signal.getsignal(signal.SIGTERM) is self.handler:
            self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def after_fork(self) -> None:
        if self._forking.mask is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def after_fork_in_child(self) -> None:
        # SIGINT stays without effect, so that Ctrl-C lets a handler's children finish.
        if self.listener is not None:
            self.listener.release_wakeup()
        self.runs, self.listener = set(), None
        if self._forking.mask is not None:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self.after_fork()


_state = _ProcessState()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_state.before_fork,
        after_in_parent=_state.after_fork,
        after_in_child=_state.after_fork_in_child,
    )


def register(run: Stoppable) -> None:
    """Include a run in the stop on a signal. This does not install signal handlers."""
    _state.runs.add(ref(run, _state.runs.discard))


def running_workers() -> list[Stoppable]:
    """Return the workers of this process that have been started and have not stopped."""
    return [run for each in _state.runs.copy() if (run := each()) and not run.finished]


def catch_signals(handler: Callable[..., None]) -> dict[int, Any]:
    """Handle SIGTERM and SIGINT, and return their old handlers. SIGTERM still ends forks."""
    _state.handler = handler
    return {number: signal.signal(number, handler) for number in STOP_SIGNALS}


@contextmanager
def stop_on_signals(run: Stoppable) -> Iterator[None]:
    """In the main thread, stop all workers on a signal: gracefully at first, then at once.

    The end of the block waits for those workers, because the process is probably about to exit.
    In an event loop, await `others_stopped` instead.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _state.listener = listener = _state.listener or _Listener()
    foreground = listener.foreground
    foreground.append(run)
    try:
        if len(foreground) == 1:
            listener.install()
        yield
        if asyncio._get_running_loop() is None:
            for delay in _delays_until_stopped(run):
                time.sleep(delay)
    finally:
        foreground.remove(run)
        if not foreground:
            _state.listener = None
            listener.uninstall()


async def others_stopped(run: Stoppable) -> None:
    """Wait for the other workers that a signal is stopping."""
    for delay in _delays_until_stopped(run):
        await asyncio.sleep(delay)


def _delays_until_stopped(run: Stoppable) -> Iterator[float]:
    signalled = listener.signalled if (listener := _state.listener) else []
    for watcher in (StopWatcher(other) for other in signalled if other is not run):
        while watcher.is_pending():
            yield POLL_INTERVAL
