"""Records this process's sockets that connect to a test broker, and counts their bytes.

On Linux, data on the loopback interface is readable as soon as `send` returns. On macOS and gVisor
it arrives a little later. Comparing the counts at both ends shows whether any is still in transit.
Only the sockets that connect to a test broker are changed.
"""

from __future__ import annotations

import socket
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

from .origins import ConsumerCrashed, Origin, current_origin


@dataclass(slots=True, eq=False)
class ClientSocket:
    """The client's end of a connection to a test broker."""

    origin: Origin
    socket: Callable[[], Any] = lambda: None
    """A weak reference to the socket, if its bytes are counted."""
    sent: int = 0
    """The bytes that the client has sent. It stays 0 if the client bypasses Python's sockets."""
    received: int = 0


_clients_by_port: dict[int, dict[int, ClientSocket]] = {}
"""For the port of each test broker, its clients by their own ports."""
_counted: weakref.WeakKeyDictionary[Any, ClientSocket] = weakref.WeakKeyDictionary()


def watch_port(port: int) -> dict[int, ClientSocket]:
    """Start recording the connections to a port. Return the clients, by their own ports."""
    return _clients_by_port.setdefault(port, {})


def unwatch_port(port: int) -> None:
    """Stop recording the connections to a port."""
    _clients_by_port.pop(port, None)


def before_connect(port: object) -> ClientSocket | None:
    """Return the record for a new connection, or `None` if no test broker has this port.

    Raises:
        ConsumerCrashed: The caller belongs to a consumer that a fault has crashed.
    """
    if not isinstance(port, int) or port not in _clients_by_port:
        return None
    origin = current_origin()
    if origin.must_exit:
        raise ConsumerCrashed
    return ClientSocket(origin)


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
            if client := _counted.get(self):
                client.sent += size
            return size

        return send

    def sendall(self: Any, data: Any, *arguments: Any) -> None:
        client = _counted.get(self)
        total = memoryview(data).nbytes + (client.sent if client else 0)
        kind.sendall(self, data, *arguments)
        if client:  # the `sendall` of eventlet and gevent calls `send`, which has counted it
            client.sent = max(client.sent, total)

    def recv(self: Any, size: int, flags: int = 0) -> bytes:
        data: bytes = kind.recv(self, size, flags)
        _count_received(self, len(data), flags)
        return data

    def recv_into(self: Any, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        size: int = kind.recv_into(self, buffer, nbytes, flags)
        _count_received(self, size, flags)
        return size

    members: dict[str, Any] = {each.__name__: each for each in (sendall, recv, recv_into)}
    members |= {name: sender(name) for name in ("send", "sendmsg") if hasattr(kind, name)}
    return type(kind.__name__, (kind,), {"__slots__": (), "__module__": kind.__module__, **members})


def _count_received(sock: Any, size: int, flags: int) -> None:
    if not flags & socket.MSG_PEEK and (client := _counted.get(sock)):
        client.received += size
