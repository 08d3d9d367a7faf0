"""Redirects this process's connections from a given address to a test broker.

Other processes are not affected, and a server at the original address is never contacted.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, wraps
from importlib import import_module
from importlib.util import find_spec
from itertools import count
from math import inf
from typing import Any, TypeAlias
from weakref import WeakKeyDictionary

Place: TypeAlias = tuple[str, int]
HERE = "127.0.0.1"
MAPPED = f"::ffff:{HERE}"
"""The loopback address for an IPv6 socket."""
LOCAL = ("localhost", HERE, "::1")

# There are no locks, because a signal, garbage collection or fork can interrupt a thread in this
# module. Each update to the following variables is a single atomic operation.
_led: list[tuple[Place, int]] = []
"""The active redirects, each from an address to a local port. The last matching one wins."""
_moments = count()
_ended: dict[Place, int] = {}
"""The addresses whose redirect has ended, each with the sequence number at that time."""
_threads: WeakKeyDictionary[threading.Thread, int] = WeakKeyDictionary()
"""The threads started during a redirect, each with the sequence number at that time.

Threads that they start inherit the number. It distinguishes them from the threads of a later test,
to which the operating system may assign a formerly redirected port.
"""


@contextmanager
def redirected(host: str, port: int, target: int) -> Iterator[None]:
    """Redirect this process's connections for `host` and `port` to 127.0.0.1, port `target`.

    "localhost" includes 127.0.0.1 and ::1. A thread that starts during the redirect and is still
    running afterward has its connections to that address refused, unless the address is redirected
    again. This keeps a test's leftover threads away from a real server at that address.
    """
    _install()
    names = LOCAL if host.lower() in LOCAL else (host.lower(),)
    led = [((name, port), target) for name in names]
    _led.extend(led)
    try:
        yield
    finally:
        for each in led:
            _ended[each[0]] = next(_moments)
            _led.remove(each)


def _target(host: object, port: object) -> int | None:
    """Return the local port to which an address is redirected, or `None` if it is not.

    Raises:
        ConnectionRefusedError: The calling thread is left over from a redirect that has ended.
    """
    if isinstance(host, bytes | bytearray):
        host = host.decode("ascii", "replace")
    if not isinstance(host, str) or not str(port).isdecimal():
        return None
    place = host.lower().removesuffix("."), int(str(port))
    for there, target in _led[::-1]:
        if there == place:
            return target
    if _threads.get(threading.current_thread(), inf) < _ended.get(place, -1):
        raise ConnectionRefusedError(
            f"{host}:{port} was redirected to the broker of a test that has finished, but a "
            "thread from that test is still connecting to it"
        )
    return None


@cache
def _install() -> None:
    """Patch sockets, name resolution and thread start for this process. Runs only once."""
    kind: Any = socket.socket
    thread: Any = threading.Thread
    kind.connect, kind.connect_ex = _leading(kind.connect), _leading(kind.connect_ex)
    socket.getaddrinfo = _resolving(socket.getaddrinfo)
    thread.start = _noting(thread.start)
    if find_spec("uvloop") is not None:  # uvloop bypasses Python's sockets
        loop: Any = import_module("uvloop").Loop
        loop.create_connection = _creating(loop.create_connection)


def _leading(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def connect(self: socket.socket, address: Any) -> Any:
        if self.family in {socket.AF_INET, socket.AF_INET6} and isinstance(address, tuple):
            port = _target(*address[:2])
            if port is not None:
                address = (HERE if self.family == socket.AF_INET else MAPPED, port)
        return real(self, address)

    return connect


def _resolving(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def getaddrinfo(host: Any, port: Any, family: int = 0, *more: Any, **named: Any) -> Any:
        target = _target(host, port)
        if target is None:
            return real(host, port, family, *more, **named)
        return real(HERE, target, socket.AF_INET, *more, **named)

    return getaddrinfo


def _creating(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    async def create_connection(
        self: Any, factory: Any, host: Any = None, port: Any = None, **named: Any
    ) -> Any:
        target = _target(host, port)
        if target is not None:
            host, port = HERE, target
        return await real(self, factory, host, port, **named)

    return create_connection


def _noting(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def start(self: threading.Thread) -> None:
        inherited = _threads.get(threading.current_thread())
        if inherited is not None or _led:
            _threads[self] = next(_moments) if inherited is None else inherited
        real(self)

    return start
