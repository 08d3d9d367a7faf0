"""Adapts the blocking client's engine to the interface that the outbox requires."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import cast

from minibroker.wire.amqp.spec import ConfirmSelect

from ..lifecycle.reconnect import Outage
from ..outbox.host import ConnectingHost, Publisher, SendingChannel, Session
from ..settings.records import RetrySettings, Settings
from ..transport.base import Capabilities, Listener
from ..transport.steps import ChannelSource
from .channel_lifecycle import BlockingChannelLifecycle
from .engine import Engine, Lifecycle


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
        """The errors of `reconnect_once` that are retried."""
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

    def reconnect_once(self) -> None:
        """Make one attempt with a new transport connection."""
        self._engine.reconnect_once()

    def forked(self) -> None:
        """Use the lock that the engine has created for a forked child."""
        self.lock = self._engine.lock
