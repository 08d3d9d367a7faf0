"""A broker on a socket. `amqp` is the protocol without I/O, `listener` the one place with asyncio.

`hosting` runs it in a thread of its own, or in the loop of an application; `sasl` says who logs in,
`tls` makes contexts, `settings` is the table of what can be set.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..common.lazy_imports import lazy_getattr

if TYPE_CHECKING:
    from .hosting import HostedServer, Serving
    from .listener import Server
    from .settings import ServerSettings

__all__ = ["HostedServer", "Server", "ServerSettings", "Serving"]

__getattr__ = lazy_getattr(
    __name__,
    {
        "HostedServer": "hosting",
        "Server": "listener",
        "ServerSettings": "settings",
        "Serving": "hosting",
    },
)
