"""The network server: exposes a broker over TCP or a Unix socket.

The packages `amqp`, `amqp1`, `mqtt` and `stomp` implement the protocols without I/O.
`protocols` lists the kinds of port, and `listener` connects them to asyncio sockets. `hosting` runs
the server in a dedicated thread or in an application's event loop, `login` authenticates clients,
`tls` builds SSL contexts, and `settings` defines the options.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..common.lazy_imports import lazy_getattr

if TYPE_CHECKING:
    from .hosting import HostedServer, Serving
    from .http_auth import HttpAuth
    from .listener import Server
    from .settings import ServerSettings

__all__ = ["HostedServer", "HttpAuth", "Server", "ServerSettings", "Serving"]

__getattr__ = lazy_getattr(
    __name__,
    {
        "HostedServer": "hosting",
        "HttpAuth": "http_auth",
        "Server": "listener",
        "ServerSettings": "settings",
        "Serving": "hosting",
    },
)
