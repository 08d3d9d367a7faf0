"""The wait of an idle link, which ends on input from either of its ends, or on a stop request.

A link uses it only when it is quiet, which saves a busy link these system calls.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import cast

from ..blocking.event_sources import LocalConnection
from ..network.nonblocking import wait_for_any
from ..transport.base import ClientConnection
from ..transport.wakeups import SocketWakeup


class IdleWait:
    """Waits for several connections at once. Only `interrupt` may be called from another thread."""

    def __init__(self) -> None:
        self._wakeup: SocketWakeup | None = None
        self._watched: Sequence[ClientConnection] = ()

    def wait(self, connections: Sequence[ClientConnection], seconds: float) -> bool:
        """Wait up to `seconds` until a connection may have input. Drain them all between calls.

        Returns:
            `False`, without waiting, if a connection cannot report its input and must be polled.
        """
        remote = [each for each in connections if not each.has_local_broker]
        sockets = [socket for each in remote if (socket := each.idle_wait()) is not None]
        if len(sockets) < len(remote):
            return False
        try:
            wakeup = self._wakeup = self._wakeup or SocketWakeup()
        except OSError:  # no descriptor is left
            return False
        if connections != self._watched:
            for each in connections:
                if each.has_local_broker and each not in self._watched:
                    cast("LocalConnection", each).add_wake_callback(wakeup.set)
            self._watched = connections
            return True  # earlier input and an earlier `interrupt` have not set the wake-up
        seconds = min([seconds, *(limit for _, limit in sockets)])
        with suppress(OSError, ValueError):  # a socket was closed, which `drain` reports
            wait_for_any([wakeup.fileno(), *(file for file, _ in sockets)], seconds)
        wakeup.clear()
        return True

    def interrupt(self) -> None:
        """End the current or the next wait."""
        if self._wakeup is not None:
            self._wakeup.set()

    def close(self) -> None:
        """Release the wake-up's sockets."""
        if self._wakeup is not None:
            self._wakeup.close()
