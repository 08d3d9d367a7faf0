"""Redirects this process's connections from a given address to a test broker.

Other processes are not affected, and a server at the original address is never contacted. The same
patches report each connection to `client_sockets`.
"""

from __future__ import annotations

import errno
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial, wraps
from importlib import import_module
from itertools import count
from math import inf
from typing import Any
from weakref import WeakKeyDictionary

from .client_sockets import after_connect, before_connect, is_watched
from .installer import Patch, install, release, uvloop_class
from .origins import ConsumerCrashed

type Address = tuple[str, int]
LOOPBACK = "127.0.0.1"
LOOPBACK_V6_MAPPED = f"::ffff:{LOOPBACK}"
"""The loopback address for an IPv6 socket."""
LOCAL_HOSTS = ("localhost", LOOPBACK, "::1")
MAX_ATTEMPTS = 10
WRONG_BROKER = (
    "this test has a test broker, but its application tried to connect to localhost:{}: pass it "
    "broker.url, or request the broker_localhost fixture before the fixtures that connect. For a "
    "connection that outlives the test, set minibroker_localhost"
)

# There are no locks, because a signal, garbage collection or fork can interrupt a thread in this
# module. Each update to the following variables is a single atomic operation.
_redirects: list[tuple[Address, int | Callable[[], int]]] = []
"""The active redirects, each from an address to a local port. The last matching one wins."""
_guards: dict[object, tuple[int, list[str]]] = {}
"""The local ports that must not be reached, each with the reports of the attempts."""
_sequence = count()
_ended: dict[Address, int] = {}
"""The addresses whose redirect has ended, each with the sequence number at that time."""
_threads: WeakKeyDictionary[threading.Thread, int] = WeakKeyDictionary()
"""The threads started during a redirect, each with the sequence number at that time.

Threads that they start inherit the number. It distinguishes them from the threads of a later test,
to which the operating system may assign a formerly redirected port.
"""


class WrongBroker(RuntimeError):
    """A blocked connection. Kombu would retry an `OSError`, and aio-pika most other errors."""


@contextmanager
def redirected(host: str, port: int, target: int | Callable[[], int]) -> Iterator[None]:
    """Redirect this process's connections for `host` and `port` to 127.0.0.1, port `target`.

    "localhost" includes 127.0.0.1 and ::1. A thread that starts during the redirect and is still
    running afterward has its connections to that address refused, unless the address is redirected
    again. This keeps a test's leftover threads away from a real server at that address.

    `target` can be a function that returns the port. It is called for each connection.
    """
    holder = object()
    patch_sockets(holder)
    names = LOCAL_HOSTS if host.lower() in LOCAL_HOSTS else (host.lower(),)
    redirects = [((name, port), target) for name in names]
    _redirects.extend(redirects)
    try:
        yield
    finally:
        for each in redirects:
            _ended[each[0]] = next(_sequence)
            _redirects.remove(each)
        if _has_leftover_threads():
            patch_sockets(_has_leftover_threads)
            release(_has_leftover_threads, _has_leftover_threads)
        release(holder)


@contextmanager
def guarded(port: int) -> Iterator[list[str]]:
    """Block this process's connections to a port of localhost, unless they reach a test broker.

    An attempt raises `WrongBroker`. The application may hide that error, so its text is also added
    to the list that this yields. If it keeps trying, `ConsumerCrashed` ends its loop.
    """
    holder, attempts = object(), list[str]()
    patch_sockets(holder)
    _guards[holder] = port, attempts
    try:
        yield attempts
    finally:
        del _guards[holder]
        release(holder)


def _check_guards(host: object, port: object) -> None:
    for guarded_port, attempts in list(_guards.values()):
        if (
            port == guarded_port
            and str(host).lower() in LOCAL_HOSTS
            and not is_watched(guarded_port)
        ):
            attempts.append(WRONG_BROKER.format(port))
            raise (WrongBroker if len(attempts) < MAX_ATTEMPTS else ConsumerCrashed)(attempts[-1])


def _has_leftover_threads() -> bool:
    return any(each in _threads for each in threading.enumerate())


def _target(host: object, port: object) -> int | None:
    """Return the local port to which an address is redirected, or `None` if it is not.

    Raises:
        ConnectionRefusedError: The calling thread is left over from a redirect that has ended.
    """
    if isinstance(host, bytes | bytearray):
        host = host.decode("ascii", "replace")
    if not isinstance(host, str) or not str(port).isdecimal():
        return None
    address = host.lower().removesuffix("."), int(str(port))
    for source, target in _redirects[::-1]:
        if source == address:
            return target() if callable(target) else target
    if _threads.get(threading.current_thread(), inf) < _ended.get(address, -1):
        raise ConnectionRefusedError(
            f"{host}:{port} was redirected to the broker of a test that has finished, but a "
            "thread from that test is still connecting to it"
        )
    return None


def patch_sockets(holder: object) -> None:
    """Patch sockets, event loops, name resolution and thread start, until `holder` is released.

    eventlet and gevent replace these objects, which removes the patches of an earlier call.
    """
    patches: list[Patch] = [
        (socket.socket, "connect", _wrap_connect),
        (socket.socket, "connect_ex", _wrap_connect_ex),
        (socket, "getaddrinfo", _wrap_getaddrinfo),
        (threading.Thread, "start", _wrap_thread_start),
    ]
    if sys.platform == "win32":  # pragma: no cover -- the proactor loop bypasses `socket.connect`
        proactor = import_module("asyncio.windows_events").IocpProactor
        patches.append((proactor, "connect", _wrap_proactor_connect))
    if (loop := uvloop_class()) is not None:  # uvloop bypasses Python's sockets
        patches.append((loop, "create_connection", _wrap_create_connection))
    install(holder, patches)


def _destination(sock: socket.socket, address: Any) -> Any:
    """Return the address that a socket connects to in place of `address`."""
    if sock.family in {socket.AF_INET, socket.AF_INET6} and isinstance(address, tuple):
        port = _target(*address[:2])
        if port is not None:
            return (LOOPBACK, port) if sock.family == socket.AF_INET else (LOOPBACK_V6_MAPPED, port)
    return address


def _connect(sock: socket.socket, address: Any, connect: Callable[[Any], Any]) -> Any:
    """Call `connect` with the destination for `address`, and record a test broker's client."""
    destination = _destination(sock, address)
    is_tcp = isinstance(destination, tuple) and sock.type == socket.SOCK_STREAM
    host, port = destination[:2] if is_tcp and len(destination) > 1 else (None, None)
    try:
        _check_guards(host if port else None, port)
        client = before_connect(port)
    except ConsumerCrashed, WrongBroker:
        sock.close()  # `socket.create_connection` closes its socket only after an `OSError`
        raise
    try:
        return connect(destination)
    finally:  # a non-blocking socket raises an exception while it connects
        if client is not None and port is not None:
            after_connect(client, port, sock)


def _wrap_connect(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def connect(self: socket.socket, address: Any) -> Any:
        return _connect(self, address, partial(real, self))

    return connect


def _wrap_connect_ex(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def connect_ex(self: socket.socket, address: Any) -> Any:
        try:
            return _connect(self, address, partial(real, self))
        except ConnectionRefusedError:
            return errno.ECONNREFUSED

    return connect_ex


def _wrap_proactor_connect(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def connect(self: Any, sock: socket.socket, address: Any) -> Any:
        return _connect(sock, address, partial(real, self, sock))

    return connect


def _wrap_getaddrinfo(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def getaddrinfo(host: Any, port: Any, family: int = 0, *args: Any, **kwargs: Any) -> Any:
        target = _target(host, port)
        if target is None:
            return real(host, port, family, *args, **kwargs)
        return real(LOOPBACK, target, socket.AF_INET, *args, **kwargs)

    return getaddrinfo


def _wrap_create_connection(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    async def create_connection(
        self: Any, factory: Any, host: Any = None, port: Any = None, **kwargs: Any
    ) -> Any:
        target = _target(host, port)
        if target is not None:
            host, port = LOOPBACK, target
        _check_guards(host, port)
        client = before_connect(port)
        connected = await real(self, factory, host, port, **kwargs)
        if client is not None and (sock := connected[0].get_extra_info("socket")) is not None:
            after_connect(client, port, sock)
        return connected

    return create_connection


def _wrap_thread_start(real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def start(self: threading.Thread) -> None:
        inherited = _threads.get(threading.current_thread())
        if inherited is not None or _redirects:
            _threads[self] = next(_sequence) if inherited is None else inherited
        real(self)

    return start
