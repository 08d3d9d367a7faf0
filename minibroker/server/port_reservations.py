"""Reserves the ports of a server that will listen on them again.

While a server is down, the operating system may assign its ports to any socket that asks for a free
one, including the socket of an outgoing connection. A reservation prevents that. It is a socket
that is bound but does not listen, so connections to its port are still refused.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from ..common.unix_sockets import AF_UNIX

CAN_RESERVE_PORTS = sys.platform != "darwin"
"""On macOS, a connection to a reserved port would time out instead of being refused."""
CAN_LISTEN_ON_RESERVED_PORT = sys.platform == "linux"
"""Other systems reject a listener until the reservation of its port is closed."""


class PortReservations:
    """A set of reserved ports, which stays empty on macOS. Not thread-safe."""

    def __init__(self) -> None:
        self.sockets: list[socket.socket] = []

    def add(self, address: Any, family: int) -> None:
        """Reserve an address from `getsockname`, unless it is a Unix socket or is not available."""
        if CAN_RESERVE_PORTS and family != AF_UNIX:
            with suppress(OSError):
                self.sockets.append(sock := socket.socket(family, socket.SOCK_STREAM))
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                sock.bind(address)

    def close(self) -> None:
        """Release all ports. More can be reserved afterwards."""
        while self.sockets:
            self.sockets.pop().close()


_current: ContextVar[PortReservations | None] = ContextVar("port_reservations", default=None)


@contextmanager
def reserving_automatic_ports() -> Iterator[None]:
    """On Linux, reserve the port of each listener that binds port 0, until the context exits.

    This applies to the current thread or task, and to the tasks that it starts. The reservation is
    made before the listener starts, so the port is never free in between.
    """
    with closing(PortReservations()) as reservations:
        token = _current.set(reservations if CAN_LISTEN_ON_RESERVED_PORT else None)
        try:
            yield
        finally:
            _current.reset(token)


def reserve_automatic_port(sock: socket.socket) -> None:
    """Inside `reserving_automatic_ports`, reserve the port of a socket that is about to listen."""
    if (reservations := _current.get()) is not None:
        reservations.add(sock.getsockname(), sock.family)
