"""Shells, which adapt a transport to the event loop: socket, in-process or threaded.

The three shells have the same methods. `at_once` is true if calls on a shell's channels return
their result directly, and false if they return an awaitable.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from ...transport import get_transport
from ...transport.base import Address
from .local import LocalShell
from .sockets import SocketShell
from .threaded import ThreadedShell

Shell: TypeAlias = SocketShell | LocalShell | ThreadedShell


async def open_shell(
    address: Address, on_event: Callable[[], None], on_lost: Callable[[], None]
) -> Shell:
    """Connect. `on_event` is called when there is something to `dispatch`, `on_lost` at the end."""
    transport: Any = get_transport(address.transport)
    if transport.capabilities.asynchronous:
        shell: Shell = await transport.connect_async(
            address, SocketShell.connect, on_event, on_lost
        )
        return shell
    if transport.capabilities.lease:
        return await ThreadedShell.connect(transport, address, on_event, on_lost)
    return LocalShell(transport.connect(address), on_event, on_lost)
