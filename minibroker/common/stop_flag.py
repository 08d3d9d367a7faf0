"""A flag that the main thread can wait for without polling, and without missing a signal.

Python runs a signal handler only once the main thread's wait has ended. A signal does not end the
wait on Windows, if another thread receives it, or if it arrives just before the system call. The
wait therefore reads from a socket, to which the interpreter writes each signal.
"""

from __future__ import annotations

import signal
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from math import inf

from .forks import on_fork
from .real_time import monotonic
from .signals import suppress_errors

POLL_INTERVAL = 0.05
"""Seconds per wait if signals cannot end it, because an event loop has the wake-up descriptor."""
MAX_WAIT = 3600.0
"""The longest single wait, in seconds. A socket's timeout has an upper limit."""


class StopFlag:
    """A flag like `threading.Event` for one waiting thread. A signal handler may set it.

    Setting an `Event` there can deadlock, because the interrupted thread may be holding the event's
    lock.
    """

    def __init__(self) -> None:
        self._is_set = False
        self._writer: socket.socket | None = None
        self._lock = threading.RLock()
        """Prevents a write to a descriptor number that was closed and reused."""

    def is_set(self) -> bool:
        """Return whether the flag is set."""
        return self._is_set

    def set(self) -> None:
        """Set the flag, and wake the waiting thread."""
        self._is_set = True
        if self._writer is None:  # spares the lock, which code interrupted by a signal may hold
            return
        with self._lock, suppress_errors(OSError):
            if self._writer is not None:
                self._writer.send(b"\0")

    def clear(self) -> None:
        """Reset the flag. Only the waiting thread may do so."""
        self._is_set = False

    def wait(self, timeout: float = inf) -> bool:
        """Wait at most `timeout` seconds for the flag, and return whether it is set."""
        end = monotonic() + timeout
        with ExitStack() as stack:
            reader = None
            if timeout > POLL_INTERVAL:
                with suppress_errors(OSError):  # no descriptor is left
                    reader = stack.enter_context(self._wakeups())
            while not self._is_set and (left := end - monotonic()) > 0:
                if reader is None or self._writer is None:
                    time.sleep(min(left, POLL_INTERVAL))
                    continue
                reader.settimeout(min(left, MAX_WAIT))
                with suppress_errors(TimeoutError):
                    reader.recv(1, socket.MSG_PEEK)
                    if self._writer is not None:  # a greenlet also continues in a forked child
                        reader.recv(64)
        return self._is_set

    @contextmanager
    def _wakeups(self) -> Iterator[socket.socket | None]:
        """Yield a socket that `set` and signals write to, or `None` if signals cannot."""
        reader, writer = socket.socketpair()
        with reader, writer:
            writer.setblocking(False)
            try:
                self._writer = writer
                on_fork(self._forked)
                yield reader if _claim_signals(writer.fileno()) else None
            finally:
                self._release()

    def _release(self) -> None:
        with self._lock:
            writer, self._writer = self._writer, None
        if writer is not None:
            with suppress(ValueError):  # not the main thread
                if (current := signal.set_wakeup_fd(-1)) != writer.fileno():
                    signal.set_wakeup_fd(current)

    def _forked(self, parent: int) -> None:
        self._lock = threading.RLock()
        self._release()


def _claim_signals(descriptor: int) -> bool:
    """Have signals written to a descriptor. Returns `False` if another one receives them."""
    try:
        other = signal.set_wakeup_fd(descriptor)
    except ValueError:  # not the main thread, so no signal handler waits for this one
        return True
    if other != -1:
        signal.set_wakeup_fd(other)
    return other == -1
