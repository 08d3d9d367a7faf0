"""Records this process's sockets that connect to a test broker, and counts their bytes.

On Linux, data on the loopback interface is readable as soon as `send` returns. On macOS and gVisor
it arrives a little later. Comparing the counts at both ends shows whether any is still in transit.
Only the sockets that connect to a test broker are changed.
"""

from __future__ import annotations

import errno
import socket
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any

from ..libraries import APPLICATION_ROLES, Source, callers, role_of, source_of
from .origins import ConsumerCrashed, Origin, current_origin, current_owner


@dataclass(slots=True, eq=False)
class ClientSocket:
    """The client's end of a connection to a test broker."""

    origin: Origin
    opener: Source | None = None
    """The code that has connected, for an exploration that starts after that."""
    socket: Callable[[], Any] = lambda: None
    """A weak reference to the socket, if its bytes are counted."""
    sent: int = 0
    """The bytes that the client has sent. It stays 0 if the client bypasses Python's sockets."""
    received: int = 0
    is_receiving: bool = False
    """Whether the client is blocked in a read."""
    threads: set[threading.Thread] = field(default_factory=set)
    """The threads that have used the socket."""


_clients_by_port: dict[int, dict[int, ClientSocket]] = {}
"""For the port of each test broker, its clients by their own ports."""
_refusals: dict[int, Callable[[Origin], bool]] = {}
_counted: weakref.WeakKeyDictionary[Any, ClientSocket] = weakref.WeakKeyDictionary()


def watch_port(port: int, refuses: Callable[[Origin], bool]) -> dict[int, ClientSocket]:
    """Start recording the connections to a port. Return the clients, by their own ports.

    `refuses` returns whether an attempt to connect must fail.
    """
    _refusals[port] = refuses
    return _clients_by_port.setdefault(port, {})


def unwatch_port(port: int) -> None:
    """Stop recording the connections to a port."""
    _clients_by_port.pop(port, None)
    _refusals.pop(port, None)


def is_watched(port: int) -> bool:
    """Return whether a test broker has this port."""
    return port in _refusals


def before_connect(port: object) -> ClientSocket | None:
    """Return the record for a new connection, or `None` if no test broker has this port.

    Raises:
        ConsumerCrashed: The caller belongs to a crashed or stopped consumer, or a failed rerun.
        ConnectionRefusedError: The test broker is restarting.
    """
    if (owner := current_owner()) is not None and owner.is_forced_to_exit:
        raise ConsumerCrashed
    if not isinstance(port, int) or (refuses := _refusals.get(port)) is None:
        return None
    origin = current_origin()
    if origin.must_exit:
        raise ConsumerCrashed
    is_abandoned = origin.lifetime is not None and origin.lifetime.is_abandoned
    if is_abandoned and threading.current_thread() is not threading.main_thread():
        raise ConsumerCrashed
    if is_abandoned or refuses(origin):
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    frames = (each for each in callers(sys._getframe()) if role_of(each) in APPLICATION_ROLES)
    return ClientSocket(origin, next(map(source_of, frames), None))


def after_connect(client: ClientSocket, port: int, sock: Any) -> None:
    """Store the record of a socket that has connected or has started to connect."""
    with suppress(OSError, KeyError):  # the socket or the broker is closed
        _clients_by_port[port][sock.getsockname()[1]] = client
    if isinstance(sock, socket.socket) and not hasattr(sock, "_sslobj") and sock not in _counted:
        client.socket, _counted[sock] = weakref.ref(sock), client
        sock.__class__ = _counting(type(sock))  # type: ignore[arg-type]  # classes are hashable


@cache
def _counting(kind: Any) -> Any:
    """Return a subclass of a socket class that counts the bytes in `_counted`."""

    def sender(name: str) -> Callable[..., int]:
        def send(self: Any, *arguments: Any, **options: Any) -> int:
            size: int = getattr(kind, name)(self, *arguments, **options)
            if client := _in_use(self):
                client.sent += size
            return size

        return send

    def sendall(self: Any, data: Any, *arguments: Any) -> None:
        client = _in_use(self)
        total = memoryview(data).nbytes + (client.sent if client else 0)
        kind.sendall(self, data, *arguments)
        if client:  # the `sendall` of eventlet and gevent calls `send`, which has counted it
            client.sent = max(client.sent, total)

    def recv(self: Any, size: int, flags: int = 0) -> bytes:
        data: bytes = _receive(self, partial(kind.recv, self, size, flags), flags)
        return data

    def recv_into(self: Any, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        size: int = _receive(self, partial(kind.recv_into, self, buffer, nbytes, flags), flags)
        return size

    members: dict[str, Any] = {each.__name__: each for each in (sendall, recv, recv_into)}
    members |= {name: sender(name) for name in ("send", "sendmsg") if hasattr(kind, name)}
    return type(kind.__name__, (kind,), {"__slots__": (), "__module__": kind.__module__, **members})


def _in_use(sock: Any) -> ClientSocket | None:
    if client := _counted.get(sock):
        client.threads.add(threading.current_thread())
    return client


def _receive(sock: Any, receive: Callable[[], bytes | int], flags: int) -> Any:
    if flags & socket.MSG_PEEK or not (client := _in_use(sock)):
        return receive()
    client.is_receiving = True
    try:
        result = receive()
    finally:
        client.is_receiving = False
    client.received += result if isinstance(result, int) else len(result)
    return result
