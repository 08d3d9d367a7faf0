"""Two ways to wake an event loop from another thread: a socket pair and a callback.

Any thread or signal handler may call `set`, even while it holds the broker's lock. Repeated calls
cause one wake-up until `clear` is called.
"""

from __future__ import annotations

import logging
import socket
import threading
from collections.abc import Callable
from queue import SimpleQueue

from minibroker.common import forks
from minibroker.common.green import new_queue
from minibroker.common.signals import suppress_errors

logger = logging.getLogger(__name__)


class SocketWakeup:
    """A socket that is readable while the wake-up is set. Windows cannot `select` on a pipe."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._reader.setblocking(False)
        self._writer.setblocking(False)
        with suppress_errors(OSError):  # only Windows, where the pair uses TCP, has the option
            self._writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._lock = threading.RLock()
        """Prevents a write to a descriptor number that was closed and reused."""
        self._is_set = False
        forks.on_fork(self.forked)

    def fileno(self) -> int:
        """Return the descriptor to wait on, or -1 after `close`."""
        return self._reader.fileno()

    def set(self) -> None:
        """Make the descriptor readable. Does nothing after `close`."""
        if not self._is_set:
            with self._lock, suppress_errors(OSError):
                self._is_set = True
                self._writer.send(b"\0")

    def clear(self) -> None:
        """Make the descriptor unreadable. Call this before checking for work."""
        with self._lock:
            with suppress_errors(OSError):
                self._reader.recv(64)
            self._is_set = False

    def close(self) -> None:
        """Close both sockets."""
        with self._lock:
            self._reader.close()
            self._writer.close()

    def forked(self, parent: int) -> None:
        """Close a forked child's copies, so that it cannot cause or take the parent's wake-ups."""
        self._lock = threading.RLock()
        self.close()


class CallbackWakeup:
    """A thread that calls a function, which may therefore block until the event loop responds."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback
        self._requests: SimpleQueue[None] = new_queue()
        self._is_set = self._closed = False
        threading.Thread(target=self._run, name="minibroker-wakeup", daemon=True).start()

    def set(self) -> None:
        """Have the thread call the function. Does nothing after `close`."""
        if not self._is_set:
            self._is_set = True
            self._requests.put(None)

    def clear(self) -> None:
        """Allow the next wake-up. Call this before checking for work."""
        self._is_set = False

    def close(self) -> None:
        """End the thread, without waiting: the function may be waiting for the caller."""
        self._closed = True
        self._requests.put(None)

    def _run(self) -> None:
        self._requests.get()
        while not self._closed:
            try:
                self._callback()
            except Exception:  # the next event causes another attempt
                self._is_set = False
                if not self._closed:
                    logger.exception("could not wake the event loop")
            self._requests.get()
