"""Adapters that report when a transport connection has events to dispatch, for a `Watcher`.

Each adapter calls `wake`, from any thread, when `pending` may have become true. After `pending` has
returned true, it need not call `wake` again until `pending` has returned false.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol, cast

from minibroker.errors import BrokerElsewhere

from ..transport.base import ClientConnection
from ..transport.wakeups import SocketWakeup

if TYPE_CHECKING:
    from ..network.socket_connection import SocketConnection

SEND_BUDGET = 256 << 10
"""Bytes that an in-process broker may deliver ahead, so that a long queue is loaded in parts."""


class LocalConnection(ClientConnection, Protocol):
    """The members of `MemoryConnection` that a `LocalSource` and a bridge use."""

    inner: Any

    def add_wake_callback(self, wake: Callable[[], None]) -> None:
        """Register `wake` to be called when an event may have arrived."""

    def refill_send_budget(self, room: int) -> None:
        """Allow `room` more bytes of deliveries."""

    def mark_bridge_source(self) -> None:
        """Let `drop_oldest` drop the deliveries that this connection has not acked."""


class LocalSource:
    """The events of a connection to an in-process broker."""

    def __init__(self, transport: LocalConnection, wake: Callable[[], None]) -> None:
        self.transport = transport
        self._drain = transport.drain
        # The application may still call `drain_events`, which must not stall on the send budget.
        transport.drain = self._refill_and_drain  # type: ignore[method-assign]  # see above
        transport.add_wake_callback(wake)
        transport.refill_send_budget(SEND_BUDGET)

    def pending(self) -> bool:
        """Return whether `drain` has an event to dispatch or an error to raise."""
        inner = self.transport.inner
        if inner.delivery_queue or inner.closed:
            return True
        with inner.vhost.lock:  # another thread may have emptied the queue to search it
            if not inner.delivery_queue:
                inner._refill_send_budget(SEND_BUDGET)
            return bool(inner.delivery_queue)

    def _refill_and_drain(self, timeout: float | None = None) -> None:
        with suppress(BrokerElsewhere):  # in a forked child; `drain` raises the client's error
            self.pending()
        self._drain(timeout)

    def close(self) -> None:
        """Remove the limit on deliveries."""
        vars(self.transport).pop("drain", None)
        if not self.transport.closed:
            self.transport.refill_send_budget(sys.maxsize)


class SocketSource:
    """The events of a socket connection, which a thread reads while none are pending.

    Heartbeats and confirms therefore do not wake the application, and a backlog stays with the
    broker until the application has handled the previous read.
    """

    def __init__(self, transport: SocketConnection, wake: Callable[[], None]) -> None:
        self.transport = transport
        self._wake = wake
        self._interrupt = SocketWakeup()
        self._resume = threading.Lock()
        """Released to end the thread's pause. Unlike an `Event`, it is safe in a signal handler."""
        self._closed = False
        transport.on_events = wake
        threading.Thread(target=self._run, name="minibroker-reader", daemon=True).start()

    def pending(self) -> bool:
        """Return whether `drain` has an event to dispatch or an error to raise."""
        if self.transport.has_events():
            return True
        self._end_pause()
        return False

    def close(self) -> None:
        """End the thread."""
        self._closed = True
        self.transport.on_events = None
        self._interrupt.set()
        self._end_pause()

    def _end_pause(self) -> None:
        with suppress(RuntimeError):  # already released
            self._resume.release()

    def _run(self) -> None:
        try:
            while not self._closed:
                if self.transport.has_events():
                    self._wake()
                    self._resume.acquire()
                else:
                    self.transport.read_when_ready(self._interrupt.fileno())
        finally:
            self._interrupt.close()


def event_source(
    transport: ClientConnection, wake: Callable[[], None]
) -> LocalSource | SocketSource | None:
    """Start reporting a transport connection's events. Returns `None` if it cannot report them."""
    if transport.has_local_broker:
        return LocalSource(cast("LocalConnection", transport), wake)
    if transport.has_socket_reader:
        return SocketSource(cast("SocketConnection", transport), wake)
    return None
