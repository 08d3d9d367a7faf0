"""Sockets that listen, and what a URL says of them.

`localhost` is 127.0.0.1 and ::1 with one port, because many clients try ::1 first.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ..common.unix_sockets import AF_UNIX, unix_socket

BACKLOG = 4096
"""Connections that wait to be accepted."""
ATTEMPTS = 20
"""Free ports that are tried until one is free for both addresses of localhost."""
_SHARING: int = getattr(socket, "SO_EXCLUSIVEADDRUSE", socket.SO_REUSEADDR)
"""Lets a port be used again at once. On Windows `SO_REUSEADDR` would let anybody take one that is
in use, and the other one keeps it."""
MISSING = {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT}
"""Errors that say that the machine does not have an address family."""


@dataclass(slots=True)
class Listener:
    """A socket that listens, as administrators see it."""

    protocol: str
    """As RabbitMQ calls it: amqp, amqp/ssl, http."""
    address: str
    port: int
    """0 for a Unix socket."""
    context: ssl.SSLContext | None = None

    @classmethod
    def of(
        cls, made: socket.socket, protocol: str, context: ssl.SSLContext | None = None
    ) -> Listener:
        """What listens on a socket, with TLS if there is a context."""
        name = made.getsockname()
        address, port = (name, 0) if made.family == AF_UNIX else name[:2]
        return cls(protocol if context is None else f"{protocol}/ssl", address, port, context)


def listening(host: str, port: int) -> list[socket.socket]:
    """Sockets that listen on all addresses of a host, all on one port. Raises OSError.

    Port 0 takes a free one. An address family that the machine does not have is left out.
    """
    for _ in range(0 if port else ATTEMPTS - 1):
        try:
            return _listen_everywhere(host, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _listen_everywhere(host, port)


def _listen_everywhere(host: str, port: int) -> list[socket.socket]:
    sockets: list[socket.socket] = []
    try:
        for family, address in _addresses(host):
            try:
                made = _listen(family, address, port)
            except OSError as error:
                if sockets and error.errno in MISSING:
                    continue
                raise
            sockets.append(made)
            port = made.getsockname()[1]
    except OSError:
        for each in sockets:
            each.close()
        raise
    return sockets


def _addresses(host: str) -> list[tuple[int, str]]:
    if host == "localhost":
        return [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")]
    if host in {"", "*"}:
        return [(socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")]
    found = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return list(dict.fromkeys((each[0], str(each[4][0])) for each in found))


def _listen(family: int, address: str, port: int) -> socket.socket:
    # asyncio sets TCP_NODELAY only on sockets that name their protocol. Without it a second small
    # write waits for the client's delayed ACK: 40 ms.
    made = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        made.setsockopt(socket.SOL_SOCKET, _SHARING, 1)
        if family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        made.bind((address, port))
        made.listen(BACKLOG)
    except OSError:
        made.close()
        raise
    return made


def listening_at(address: Any, family: socket.AddressFamily) -> socket.socket:
    """A socket that listens where one listened before, by its own name for it. Raises OSError."""
    if family == AF_UNIX:
        return listening_unix(address)
    return _listen(family, *address[:2])


def listening_unix(path: str) -> socket.socket:
    """A Unix socket that listens at a path; one that nobody listens at any more is replaced.

    Raises OSError: EADDRINUSE when somebody does.
    """
    made = unix_socket()
    try:
        _remove_stale(path)
        made.bind(path)
        made.listen(BACKLOG)
    except OSError:
        made.close()
        raise
    return made


def _remove_stale(path: str) -> None:
    if not Path(path).is_socket():
        return
    with unix_socket() as probe:
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            with suppress(FileNotFoundError):
                Path(path).unlink()


def give_back_in_child(numbers: Iterable[int]) -> None:
    """In a forked child: close sockets that an event loop of the parent has, by their descriptors.

    As long as the child had them, a port would stay in use and clients would not hear that their
    connection is closed. The loop's own objects cannot close them: that would take them out of the
    parent's `epoll`, which is shared, too. So each number stays in use, for nothing.
    """
    nothing = os.open(os.devnull, os.O_RDWR)
    for number in numbers:
        if number >= 0:
            os.dup2(nothing, number, inheritable=False)
    os.close(nothing)


def url_of(made: socket.socket, tls: bool, protocol: str = "amqp") -> str:
    """The URL by which a client of a protocol reaches a listening socket.

    Without a last slash, after which many clients expect a virtual host: theirs would be the one
    without a name (RabbitMQ URI Specification).
    """
    scheme = f"{protocol}s" if tls else protocol
    if made.family == AF_UNIX:
        return f"{scheme}+unix://{made.getsockname()}"
    host, port = made.getsockname()[:2]
    if made.family == socket.AF_INET6:
        host = f"[{'::1' if host == '::' else host}]"
    elif host == "0.0.0.0":
        host = "127.0.0.1"
    return f"{scheme}://{host}:{port}"


def is_loopback(peer: object) -> bool:
    """Whether an address, as `getpeername` gives it, is of this machine; Unix sockets are."""
    if not isinstance(peer, tuple):
        return True
    try:
        address = ipaddress.ip_address(str(peer[0]).partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback
