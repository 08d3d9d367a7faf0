"""Shells, which adapt a transport to the event loop: socket, in-process or threaded.

`base.AsyncShell` declares the interface that the three shells implement.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from ...transport import get_transport
from ...transport.base import Address
from ...transport.steps import ChannelIO
from .base import COMPLETED, AsyncShell
from .local import LocalShell
from .sockets import SocketShell

if TYPE_CHECKING:
    from ...backends.transport import RemoteTransport
    from ...local.memory import LocalTransport
    from ...network.amqp import SocketTransport

__all__ = ["COMPLETED", "AsyncShell", "open_shell"]


async def open_shell(
    address: Address, on_event: Callable[[], None], on_lost: Callable[[], None]
) -> AsyncShell[ChannelIO]:
    """Connect with the shell that suits the address's transport.

    Args:
        address: The parsed URL and the transport options.
        on_event: Called in the event loop when there may be something to `dispatch`.
        on_lost: Called in the event loop when the connection ends, whichever side closed it.

    Returns:
        The open shell. Its methods accept only the channels that it has opened.
    """
    # The capabilities decide, not the class: a third-party transport may wrap a built-in one and
    # forward its attributes.
    transport = get_transport(address.transport)
    shell: object
    if address.is_shared_directory:
        from .directory import open_directory  # noqa: PLC0415 -- like every transport

        shell = await open_directory(address, on_event, on_lost)
    elif transport.capabilities.asynchronous:
        sockets = cast("SocketTransport", transport)
        shell = await sockets.connect_async(address, SocketShell.connect, on_event, on_lost)
    elif transport.capabilities._is_backend:
        from .threaded import ThreadedShell  # noqa: PLC0415 -- like every transport

        backend = cast("RemoteTransport", transport)
        shell = await ThreadedShell.connect(backend, address, on_event, on_lost)
    else:
        shell = LocalShell(cast("LocalTransport", transport).connect(address), on_event, on_lost)
    return cast("AsyncShell[ChannelIO]", shell)
