"""Creates listening sockets and the URLs that reach them.

`localhost` binds both 127.0.0.1 and ::1 on the same port, because many clients try ::1 first.
"""

from __future__ import annotations

import errno
import ipaddress
import select
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from ..common.unix_sockets import AF_UNIX, unix_socket
from .port_reservations import reserve_automatic_port

BACKLOG = 4096
"""The `listen` backlog: connections that may wait to be accepted."""
ATTEMPTS = 20
"""Number of ephemeral ports to try in order to find one that is free on all addresses."""
_REUSE_OPTION: int = getattr(socket, "SO_EXCLUSIVEADDRUSE", socket.SO_REUSEADDR)
"""The socket option that allows rebinding a port immediately. On Windows, `SO_REUSEADDR` would let
any process take over a port in use, so `SO_EXCLUSIVEADDRUSE` is used there.
"""
FAMILY_UNAVAILABLE = {errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT}
"""Error codes that mean that the machine does not support an address family."""
BIND_DETECTS_OVERLAP = sys.platform == "linux"
"""Whether binding one address fails while another socket listens on all addresses."""
PROBE_TIMEOUT = 0.05
"""Seconds to wait for a local listener. Windows takes two seconds to report that there is none."""
_LOOPBACK_FOR_WILDCARD = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def listen_on_host(host: str, port: int) -> list[socket.socket]:
    """Return listening sockets for all addresses of a host, on one port. Raises `OSError`.

    Port 0 picks a free port. Address families that the machine does not support are skipped.
    """
    ensure_no_listener(host, port)
    for _ in range(0 if port else ATTEMPTS - 1):
        try:
            return _listen_everywhere(host, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _listen_everywhere(host, port)


def ensure_no_listener(host: str, port: int) -> None:
    """Raise `OSError` for a port in use that `bind` would not report.

    macOS, the BSDs and Windows allow binding 127.0.0.1 while another program, such as Docker,
    listens on all addresses. The new listener would silently receive that program's clients.
    """
    if BIND_DETECTS_OVERLAP or not port:
        return
    if any(_accepts_connections(family, address, port) for family, address in _addresses(host)):
        raise OSError(errno.EADDRINUSE, "Address already in use")


def _accepts_connections(family: int, address: str, port: int) -> bool:
    # Binding without SO_REUSEADDR is no test: it also fails for connections in TIME_WAIT.
    address = _LOOPBACK_FOR_WILDCARD.get(address, address)
    try:
        with socket.socket(family) as probe:
            probe.bind((address, 0))  # fails unless the address belongs to this machine
            if probe.getsockname()[1] == port:  # it would connect to itself
                return False
            probe.settimeout(PROBE_TIMEOUT)
            probe.connect((address, port))
    except OSError:
        return False
    return True


def _listen_everywhere(host: str, port: int) -> list[socket.socket]:
    sockets: list[socket.socket] = []
    is_automatic = not port
    try:
        for family, address in _addresses(host):
            try:
                sock = _listen(family, address, port, is_automatic)
            except OSError as error:
                if sockets and error.errno in FAMILY_UNAVAILABLE:
                    continue
                raise
            sockets.append(sock)
            port = sock.getsockname()[1]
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


def _listen(family: int, address: str, port: int, is_automatic: bool) -> socket.socket:
    # asyncio sets TCP_NODELAY only on sockets created with an explicit protocol. Without it, a
    # second small write waits 40 ms for the client's delayed ACK.
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setsockopt(socket.SOL_SOCKET, _REUSE_OPTION, 1)
        # On Windows, asyncio accepts into sockets without a protocol. They inherit this option.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((address, port))
        if is_automatic:
            reserve_automatic_port(sock)
        sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def listen_at(address: Any, family: socket.AddressFamily) -> socket.socket:
    """Return a listening socket for an address from `getsockname`. Raises `OSError`."""
    if family == AF_UNIX:
        return listen_on_unix_socket(address)
    return _listen(family, address[0], address[1], is_automatic=False)


def listen_on_unix_socket(path: str) -> socket.socket:
    """Return a Unix socket listening at `path`, replacing a stale socket file.

    Raises `OSError`, with `EADDRINUSE` if another server is listening there.
    """
    sock = unix_socket()
    try:
        _remove_stale(path)
        sock.bind(path)
        sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def _remove_stale(path: str) -> None:
    if not Path(path).is_socket():
        return
    with unix_socket() as probe:
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            with suppress(FileNotFoundError):
                Path(path).unlink()


def url_of(sock: socket.socket, tls: bool, protocol: str = "amqp") -> str:
    """Return the URL at which clients of `protocol` reach a listening socket.

    The URL has no trailing slash, because many clients would read that as the virtual host with an
    empty name (RabbitMQ URI Specification).
    """
    scheme = f"{protocol}s" if tls else protocol
    if sock.family == AF_UNIX:
        return f"{scheme}+unix://{sock.getsockname()}"
    host, port = sock.getsockname()[:2]
    if sock.family == socket.AF_INET6:
        host = f"[{'::1' if host == '::' else host}]"
    elif host == "0.0.0.0":
        host = "127.0.0.1"
    return f"{scheme}://{host}:{port}"


def is_loopback(peer: object) -> bool:
    """Return whether a `getpeername` address is a loopback address or a Unix socket."""
    if not isinstance(peer, tuple):
        return True
    try:
        address = ipaddress.ip_address(str(peer[0]).partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


def has_hung_up(sock: socket.socket | None) -> bool:
    """Return whether the peer has closed its end, without reading the socket's pending input."""
    if sock is None or sock.fileno() < 0:
        return False  # the transport has noticed it already
    if hasattr(select, "poll"):
        poller, closed = select.poll(), select.POLLHUP | getattr(select, "POLLRDHUP", 0)
        poller.register(sock.fileno(), select.POLLIN | closed)
        return any(events & (closed | select.POLLERR) for _, events in poller.poll(0))
    try:  # Windows resets the connections of a process that ends.
        with sock.dup() as copy:
            return bool(select.select([copy], [], [], 0)[0]) and not copy.recv(1, socket.MSG_PEEK)
    except OSError as error:
        return isinstance(error, ConnectionError)
