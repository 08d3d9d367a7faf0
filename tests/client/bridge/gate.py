"""A proxy that stops a link between storing a message at the target and acking it at the source.

That interval is too short for a kill to hit it reliably.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Literal

from ...support.proxy import Proxy


class Gate(Proxy):
    """A proxy for one side of a link that discards all data once a condition is true.

    The condition is checked after reading each confirm from a target, or each ack for a source, and
    before forwarding it. If the condition is that the target has stored a message, the source
    therefore never receives the ack for that message. `cut_and_resume` reopens the gate.
    """

    def __init__(self, port: int, side: Literal["from", "to"]) -> None:
        self._checks_replies = side == "to"
        self._condition: Callable[[], bool] | None = None
        self._checking = threading.Lock()
        super().__init__(port)

    def shut_when(self, condition: Callable[[], bool]) -> None:
        """Set the condition. The proxy's threads call it, one at a time, until it is true."""
        self._condition = condition

    def _check(self) -> None:
        with self._checking:
            if self._condition is not None and self._condition():
                self._condition, self.discarding = None, True

    def _forward(self, source: Any, sink: socket.socket, back: bool, pair: Any) -> None:
        def recv(size: int) -> bytes:
            data: bytes = source.recv(size)
            self._check()
            return data

        reader: Any = SimpleNamespace(recv=recv) if back == self._checks_replies else source
        super()._forward(reader, sink, back, pair)

    def close(self) -> None:
        """Wait for a running check, and close the proxy."""
        with self._checking:
            self._condition = None
        super().close()
