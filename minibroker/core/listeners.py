"""The record of a listening socket. Servers add theirs to the broker's `_listeners`."""

from __future__ import annotations

import socket
import ssl
from dataclasses import dataclass

from ..common.unix_sockets import AF_UNIX


@dataclass(slots=True)
class Listener:
    """A description of a listening socket, as shown to administrators."""

    protocol: str
    """The protocol as RabbitMQ names it, such as `amqp`, `amqp/ssl` or `http`."""
    address: str
    port: int
    """The TCP port, or 0 for a Unix socket."""
    context: ssl.SSLContext | None = None

    @classmethod
    def of(
        cls, sock: socket.socket, protocol: str, context: ssl.SSLContext | None = None
    ) -> Listener:
        """Describe a listening socket. Pass `context` if it uses TLS."""
        name = sock.getsockname()
        address, port = (name, 0) if sock.family == AF_UNIX else name[:2]
        return cls(protocol if context is None else f"{protocol}/ssl", address, port, context)
