"""Leads the connections of this process away from an address, to a broker under test.

Other processes are not affected, and whoever listens at that address is never contacted.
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
"""The same for a socket of IPv6."""
LOCAL = ("localhost", HERE, "::1")

# No locks: a signal, a garbage collection or a fork may come while a thread is in here. Each of
# these is changed in single steps of Python.
_led: list[tuple[Place, int]] = []
"""Places that connections are led away from, each to a port; the last one counts."""
_moments = count()
_ended: dict[Place, int] = {}
"""Places that were led somewhere, and the moment since which they are no more."""
_threads: WeakKeyDictionary[threading.Thread, int] = WeakKeyDictionary()
"""Those that were begun while something was redirected, and the moment of that; those that they
have begun have the same. The system may give the port of an ended place to a later test."""


@contextmanager
def redirected(host: str, port: int, target: int) -> Iterator[None]:
    """Lead this process's connections to `host` and `port` to the port `target` of 127.0.0.1.

    "localhost" means 127.0.0.1 and ::1, too. A thread that was begun meanwhile and goes on
    afterwards is refused there, until somebody asks for the same place again: what a test has left
    behind does not reach the server that may really be there.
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
    """The port of 127.0.0.1 that is meant; None for what is left alone.

    Raises ConnectionRefusedError for a thread that a test has left behind.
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
            f"{host}:{port} was a broker of a test that has ended; a thread of that test still "
            "connects to it"
        )
    return None


@cache
def _install() -> None:
    """Look at the connections of this process from now on. Twice does nothing."""
    kind: Any = socket.socket
    thread: Any = threading.Thread
    kind.connect, kind.connect_ex = _leading(kind.connect), _leading(kind.connect_ex)
    socket.getaddrinfo = _resolving(socket.getaddrinfo)
    thread.start = _noting(thread.start)
    if find_spec("uvloop") is not None:  # it connects without Python's sockets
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
