"""Adapts the blocking client's engine to the interface that the outbox requires."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from minibroker.common.interrupts import uninterruptible_if_embedded
from minibroker.wire.amqp.spec import ConfirmSelect

from ..lifecycle.connection import ConnectionState
from ..lifecycle.reconnect import MIN_ATTEMPT_TIMEOUT, Outage
from ..outbox.host import ConnectingHost, Publisher, SendingChannel, Session
from ..settings.records import RetrySettings, Settings
from ..transport.base import Capabilities, Listener
from ..transport.steps import ChannelSource
from .channel_lifecycle import BlockingChannelLifecycle
from .engine import Engine, Lifecycle

if TYPE_CHECKING:
    from ..network.socket_connection import SocketConnection


class EngineHost(ConnectingHost):
    """The outbox's view of a blocking connection. Its sessions are the engine's lifecycles."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._connection = engine, engine.connection
        self.lock = engine.lock
        self.connection_errors = engine.connection.recoverable_connection_errors

    @property
    def settings(self) -> Settings:
        """The connection's options."""
        return self._engine.settings

    @property
    def capabilities(self) -> Capabilities:
        """The features of the current URL's transport."""
        return self._engine.transport.capabilities

    @property
    def is_closed(self) -> bool:
        """Whether the application has closed the connection and not used it since."""
        return self._connection.is_closed

    @property
    def connect_timeout(self) -> float | None:
        """The timeout for one connection attempt, in seconds."""
        return self._connection.parameters.connect_timeout

    @property
    def temporary_errors(self) -> tuple[type[Exception], ...]:
        """The errors of `reconnect_once` that a later attempt may resolve."""
        return self._engine.temporary_errors

    def open_channel(self, session: Session, listener: Listener) -> SendingChannel:
        """Open a confirm channel on the session's transport connection."""
        channel = cast("Lifecycle", session).open_transport().channel(listener)
        channel.call(ConfirmSelect())
        return channel

    def transport(self, session: Session) -> ChannelSource:
        """Return the session's transport connection."""
        return cast("Lifecycle", session).open_transport()

    def publishers(self) -> Sequence[Publisher]:
        """Return the application's open channels."""
        return cast("list[BlockingChannelLifecycle]", self._engine.lifecycle.channels())

    def time_left(self) -> float | None:
        """Return the seconds until the deadline of this thread's current call, if it has one."""
        return self._engine.time_left()

    def sleep(self, seconds: float) -> None:
        """Wait before a retry."""
        self._connection.sleep(seconds)

    def session(self) -> Session:
        """Return the lifecycle in which this thread's current call began."""
        return self._engine.call_lifecycle()

    def call_in(self, session: Session, call: Callable[[], object], timeout: float | None) -> None:
        """Make a call that cannot reopen the connection once `session` is closed."""
        self._engine.call_in_scope(call, timeout, lifecycle=cast("Lifecycle", session))

    def outage(self, retry: RetrySettings, now: float) -> Outage:
        """Begin a series of attempts on the connection's URLs."""
        return self._engine.outage(retry, now)

    def notice_loss(self) -> None:
        """Check whether an idle connection was lost."""
        self._engine.notice_loss()

    @property
    def _is_embedded(self) -> bool:
        return self._connection.parameters.is_embedded

    @uninterruptible_if_embedded
    def reconnect_once(self, session: Session, timeout: float | None) -> None:
        """Make one attempt with a new transport connection."""
        engine = self._engine
        with engine.lock:
            session.raise_if_closed()
            if session.connected:
                return
            engine.drop()
        transport = engine.dial(None if timeout is None else max(timeout, MIN_ATTEMPT_TIMEOUT))
        engine.adopt(cast("Lifecycle", session), transport, report=False)
        session.raise_if_closed()

    def report_rejections(self) -> None:
        """Raise `RecoveryIncomplete` once, if the broker has rejected restored declarations."""
        lifecycle = self._engine.lifecycle
        if lifecycle.rejections.errors and lifecycle.state is ConnectionState.OPEN:
            lifecycle.report_rejections()

    def release_leaked_locks(self) -> None:
        """Release the locks that an interrupt has left to this thread. They would stall others."""
        with suppress(RuntimeError):  # this thread no longer holds it
            while True:
                self.lock.release()
        transport = self._engine.lifecycle.transport
        if transport is not None and transport.has_socket_reader:
            cast("SocketConnection", transport).release_leaked_locks()

    def forked(self) -> None:
        """Use the lock that the engine has created for a forked child."""
        self.lock = self._engine.lock
