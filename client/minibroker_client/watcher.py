"""Consuming from a GUI's event loop, without polling. See `Connection.watch`.

A GUI cannot watch the connection's own socket. Any call may read deliveries from it, heartbeats
make it readable for nothing, a reconnect replaces it, and an in-process broker has no socket. A
`Watcher` therefore has a socket pair of its own, or a thread that calls the application's
scheduling function. That function never runs under the broker's lock, because Tk blocks the caller
until the GUI thread responds.

After a loss, a timer thread opens the new transport connection, which may take seconds. The GUI
thread restores the channels, because that can run callbacks such as `on_cancel`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Self

from minibroker.common import forks
from minibroker.common.real_time import NothingPending, monotonic
from minibroker.common.signals import reraise_interrupt

from .blocking.engine import WatcherHooks
from .blocking.event_sources import LocalSource, SocketSource, event_source
from .blocking.redialling import Redialler
from .exceptions import ConnectionLost
from .transport.wakeups import CallbackWakeup, SocketWakeup

if TYPE_CHECKING:
    from .connection import Connection
    from .transport.base import ClientConnection

__all__ = ["Watcher"]

logger = logging.getLogger(__name__)
TIME_SLICE = 0.01
"""Seconds after which `dispatch` returns to the event loop, even if more events are pending."""


class Watcher:
    """Wakes an event loop when a connection has deliveries or other events to dispatch.

    `Connection.watch` creates it. Call its methods in the event loop's thread, and use it as a
    context manager or call `close`.

    Args:
        connection: The connection to watch. It must be open.
        schedule: See `Connection.watch`.
    """

    def __init__(
        self,
        connection: Connection,
        schedule: Callable[[Callable[[], None]], object] | None = None,
    ) -> None:
        self._connection = connection
        self._lifecycle = connection._engine.lifecycle
        self._source: LocalSource | SocketSource | None = None
        """`None` while the connection is lost."""
        self._redialler: Redialler | None = None
        self._dispatching = self._stopped = False
        self._wakeup = (
            SocketWakeup() if schedule is None else CallbackWakeup(partial(schedule, self.dispatch))
        )
        try:
            self._attach(self._lifecycle.open_transport())
        except BaseException:
            self._wakeup.close()
            raise
        self._lifecycle.set_watcher(WatcherHooks(self._wake, self._stop))
        forks.on_fork(self._forked)
        self._wake()  # events may be pending already

    def fileno(self) -> int:
        """Return a socket descriptor that is readable whenever `dispatch` should be called.

        It stays valid until `close`, even if the connection is lost, recovered or closed. Do not
        read from it.

        Raises:
            ValueError: The watcher is closed, or it was created with `schedule`.
        """
        if not isinstance(self._wakeup, SocketWakeup):
            raise ValueError("the watcher has no descriptor: call watch() without `schedule`")
        if (descriptor := self._wakeup.fileno()) < 0:
            raise ValueError("the watcher is closed")
        return descriptor

    def dispatch(self) -> None:
        """Pass pending deliveries and events to their callbacks, without waiting for more.

        After 10 ms, or after an exception, it returns and wakes the event loop again for the rest.
        It does nothing if the watcher or the connection is closed, or if it is called from a nested
        event loop in a callback, such as a modal dialog. Exceptions from callbacks propagate.

        Raises:
            ChannelException: The broker closed a channel. Its consumers are restarted.
            RecoveryIncomplete: The broker rejected a declaration during recovery.
            ConsumerCancelled: The broker rejected a consumer without `on_cancel` during recovery.
            ConnectionException: The connection was lost, and `recover` is off or cannot help. This
                is raised once. The watcher resumes if the application reconnects.
            OperationalError: Reconnecting has reached `max_retries` or `connect_retries_timeout`.
        """
        self._wakeup.clear()
        if self._dispatching:
            return
        self._dispatching = unfinished = True
        try:
            end = monotonic() + TIME_SLICE
            while (unfinished := not self._stopped and self._step()) and monotonic() < end:
                pass
        finally:
            self._dispatching = False
            if unfinished and not self._stopped:
                self._wakeup.set()

    def close(self) -> None:
        """Stop watching and close the descriptor. The connection stays open.

        Remove the descriptor from the event loop first. Closing again has no effect.
        """
        self._stop()
        self._wakeup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _forked(self, parent: int) -> None:
        """Stop watching in a forked child, which has none of the watcher's threads."""
        self._stopped = True
        self._source = self._redialler = None
        self._lifecycle.set_watcher(None)

    # -- Called by the connection, from any thread

    def _wake(self) -> None:
        if not self._stopped:
            self._wakeup.set()

    def _stop(self) -> None:
        """End the threads, but keep the descriptor, which the event loop may be waiting on."""
        if self._stopped:
            return
        self._stopped = True
        self._lifecycle.set_watcher(None)
        self._detach()
        if isinstance(self._wakeup, CallbackWakeup):
            self._wakeup.close()

    # -- Dispatching

    def _step(self) -> bool:
        """Do one unit of work, and return whether there was any."""
        source, transport = self._source, self._lifecycle.transport
        if source is not None and source.transport is transport:
            return self._dispatch_one(source)
        if transport is not None and not transport.closed:
            self._attach(transport)
        elif source is not None:
            self._on_lost(ConnectionLost("the connection was lost"))
        else:
            return self._redialler is not None and self._redialler.step()
        return True

    def _dispatch_one(self, source: LocalSource | SocketSource) -> bool:
        try:
            if self._lifecycle.has_interrupted_consumers and not source.transport.closed:
                self._connection._engine.prepare_to_drain(self._lifecycle)
                self._connection._engine.continue_slow_starts(self._lifecycle, None)
            if not source.pending():
                return False
            source.transport.drain(0)
        except self._connection.connection_errors as error:
            reraise_interrupt()
            if source.transport.closed:
                self._on_lost(error)
            elif not isinstance(error, NothingPending):  # otherwise another thread took the event
                raise
        return True

    def _on_lost(self, error: Exception) -> None:
        engine = self._connection._engine
        self._detach()
        if self._stopped:
            return
        if engine.recovers:
            logger.warning("the connection was lost, reconnecting: %s", error)
            self._redialler = Redialler(engine, self._lifecycle, self._wake)
        if not (
            engine.recovers and isinstance(error, self._connection.recoverable_connection_errors)
        ):
            raise error

    def _attach(self, transport: ClientConnection) -> None:
        self._detach()
        self._source = event_source(transport, self._wake)
        if self._source is None:
            raise NotImplementedError(
                f"cannot watch a {self._connection.transport_cls}:// connection: only memory://, "
                "file://, amqp:// and minibroker:// can wake an event loop. Call drain_events in a "
                "worker thread instead"
            )
        if self._stopped:  # another thread has closed the connection meanwhile
            self._detach()

    def _detach(self) -> None:
        helpers = self._source, self._redialler
        self._source = self._redialler = None
        for each in helpers:
            if each is not None:
                each.close()
