"""One non-blocking socket, with TLS or without.

Reading and writing are for one thread at a time; any number may look and wait, and any may end it.
"""

from __future__ import annotations

import _socket
import select
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from math import ceil
from typing import TypeVar

from minibroker.common.real_time import monotonic

A = TypeVar("A")
R = TypeVar("R")
READ_SIZE = 256 << 10
"""Bytes that are read at one time."""
LOOK = 1.0
"""Seconds of one wait. A Ctrl-C that comes just before a system call does not interrupt it: Python
raises KeyboardInterrupt when that returns, and 1 of 30 came so to a program that began to wait."""
AGAIN = BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError
"""What a socket raises that cannot go on without waiting."""
SHARED = 0.01
"""Seconds after which a greenlet looks again at a socket that another one waits for."""


class _Select:
    """Waits for one socket by `select`, where there is nothing better: on Windows, with eventlet.

    Eventlet lets one greenlet wait for a socket: another one goes round.
    """

    def __init__(self, connected: socket.socket | int, *, writing: bool = False) -> None:
        self._read = [connected]
        self._write = [connected] if writing else []

    def wait(self, seconds: float | None) -> bool:
        """Whether it is ready within so many seconds, None for ever."""
        timeout = None if seconds is None else max(0.0, seconds)
        try:
            return any(select.select(self._read, self._write, [], timeout))
        except RuntimeError:
            time.sleep(SHARED)
            return True

    def look(self) -> bool:
        """Whether something waits to be read now."""
        [connected] = self._read
        file = connected if isinstance(connected, int) else connected.fileno()
        plain = _socket.socket(fileno=file)  # not eventlet's, which would wait
        try:
            plain.recv(1, _socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            return True
        finally:
            plain.detach()
        return True


class _Poll:
    """Waits for one socket by `poll`, which knows no limit for the number of files."""

    def __init__(self, connected: socket.socket | int, *, writing: bool = False) -> None:
        self._poll = select.poll()
        self._poll.register(connected, select.POLLIN | (select.POLLOUT if writing else 0))

    def wait(self, seconds: float | None) -> bool:
        """Whether it is ready within so many seconds, None for ever."""
        # Rounded up: a wait that is shorter than a millisecond must not become a look.
        timeout = None if seconds is None else max(0, ceil(seconds * 1000))
        return bool(self._poll.poll(timeout))

    def look(self) -> bool:
        """Whether it is ready now."""
        return bool(self._poll.poll(0))


def _waiter(connected: socket.socket | int, *, writing: bool = False) -> _Poll | _Select:
    """What waits for a socket. Eventlet takes `poll` away when it patches the system's modules."""
    return (_Poll if hasattr(select, "poll") else _Select)(connected, writing=writing)


def readable(file: int) -> bool:
    """Whether something waits to be read from a file descriptor, the end among it."""
    return _waiter(file).look()


class _TLSCalls:
    """The two calls of a TLS socket.

    OpenSSL lets a signal handler run before it says what became of a call. A handler that uses the
    connection then, or raises, would leave it with half a record: such a connection is lost.
    """

    def __init__(self, connected: ssl.SSLSocket) -> None:
        self._socket = connected
        self._calling = False

    def send(self, data: bytes | memoryview) -> int:
        """As that of a socket."""
        return self._call(self._socket.send, data)

    def recv(self, size: int) -> bytes:
        """As that of a socket."""
        return self._call(self._socket.recv, size)

    def recv_into(self, place: memoryview) -> int:
        """As that of a socket."""
        return self._call(self._socket.recv_into, place)

    def _call(self, function: Callable[[A], R], argument: A) -> R:
        if self._calling:
            raise OSError("a signal interrupted TLS at work")
        self._calling = True
        try:
            result = function(argument)
        except OSError:
            self._calling = False
            raise
        self._calling = False
        return result


class Wire:
    """Reads, writes and waits."""

    __slots__ = ("_closing", "_fast", "_recv", "_recv_into", "_socket", "_waiting", "write")

    def __init__(self, connected: socket.socket) -> None:
        connected.setblocking(False)
        self._socket = connected
        direct = _TLSCalls(connected) if isinstance(connected, ssl.SSLSocket) else connected
        self._recv = direct.recv
        self._recv_into = direct.recv_into
        self.write: Callable[[bytes | memoryview], int] = direct.send
        """Send what goes without waiting: how many bytes. Raises `AGAIN`, and other OSErrors."""
        self._fast = _waiter(connected)
        self._waiting: list[None] = []
        """One for each that waits."""
        self._closing = False

    def read(self, into: list[bytes]) -> None:
        """Append what came, if anything is there, an empty one when the other side has closed.

        Raises OSError. What was read is in the list whatever a signal handler does.
        """
        with suppress(*AGAIN):
            into.extend(map(self._recv, (READ_SIZE,)))  # one call: see `Sender`

    def fill(self, place: memoryview, into: list[int]) -> None:
        """The same, but what came goes into `place`, and how many bytes it was into the list."""
        with suppress(*AGAIN):
            into.extend(map(self._recv_into, (place,)))

    def peek(self) -> bool:
        """Whether something waits to be read, the end among it. For any thread."""
        try:
            return self._fast.look()
        except RuntimeError:  # another thread is looking
            file = self._socket.fileno()
            return file < 0 or readable(file)

    def wait(self, seconds: float | None, writing: bool = False) -> bool:
        """Wait until something can be read (or written, with `writing`), for `LOOK` at the longest.

        False when nothing can be after `seconds` (None: any time); then ask again, if time is left.
        """
        self._waiting.append(None)
        try:
            if self._closing:
                return True
            ready = _waiter(self._socket, writing=writing)
            return ready.wait(LOOK if seconds is None or seconds > LOOK else seconds)
        finally:
            self._waiting.pop()
            if self._closing and not self._waiting:
                self._socket.close()

    def finish(self, seconds: float) -> bool:
        """Write nothing more, and drop what comes; whether the other side closes in that time.

        It gets all that was written: it could lose that if what it sends were not read.
        """
        end = monotonic() + seconds
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
            while (left := end - monotonic()) > 0:
                came: list[bytes] = []
                self.read(came)
                if came == [b""]:
                    return True
                if not came:
                    self.wait(left)
        return False

    def interrupt(self) -> None:
        """End it from any thread: whoever waits or reads finds the end."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close it. Whoever waits finds the end, and closes the file when nobody waits any more."""
        self._closing = True
        if self._waiting:
            self.interrupt()
        else:
            self._socket.close()

    def abandon(self) -> None:
        """Close it in a forked child, which leaves the parent's alone."""
        self._closing = True
        self._socket.close()
