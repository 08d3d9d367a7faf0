"""The reconnect engine of the blocking client: its lock, its connection attempts and its waits."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from minibroker.common import forks
from minibroker.common.real_time import monotonic

from ..channel import Channel
from ..exceptions import OperationalError
from ..lifecycle.connection import ConnectionLifecycle, ConnectionState
from ..lifecycle.policy import BLOCKING
from ..lifecycle.reconnect import (
    MIN_ATTEMPT_TIMEOUT,
    Backoff,
    Connector,
    ReconnectPolicy,
    reconnect,
)
from ..lifecycle.steps import run
from ..protocol.deadlines import ReplyDeadline
from ..transport.base import Address
from ..transport.base import Connection as TransportConnection
from .ensuring import call_with_retries
from .retry import RetryPolicy

if TYPE_CHECKING:
    from ..connection import Connection
    from ..watcher import Watcher

logger = logging.getLogger("minibroker_client.connection")
FAILOVER_OPTIONS = (
    "max_retries", "interval_start", "interval_step", "interval_max", "errback", "callback",
)  # fmt: skip


class Lifecycle(ConnectionLifecycle[TransportConnection]):
    """The state of a blocking connection, which wakes a `Watcher` when it has work to do."""

    watcher: Watcher | None = None

    def wake_watcher(self) -> None:
        """Have the watcher, if there is one, check the state in its event loop."""
        if (watcher := self.watcher) is not None:
            watcher._wake()

    def on_consumers_interrupted(self) -> None:
        """Record that consumers are to be restarted, which the watcher then does."""
        super().on_consumers_interrupted()
        self.wake_watcher()

    def close(self) -> TransportConnection | None:
        """End the lifecycle and its watcher, and return the transport for the caller to close."""
        if (watcher := self.watcher) is not None:
            watcher._stop()
        return super().close()


class _CallScope(threading.local):
    """The limits on connecting within the current thread's call. See `Connection.call_in_scope`."""

    lifecycle: Lifecycle | None = None
    policy: RetryPolicy | None = None
    end: float | None = None
    """The deadline, on the clock `Connection.monotonic`."""


class Engine:
    """Opens the transport connection of a `Connection`, and replaces it after a loss."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.lock = threading.RLock()
        """Held during a connection attempt, and while a channel is reopened."""
        self.lifecycle = Lifecycle(BLOCKING)
        """The connection's state. Closing ends it, and creates another for any later use."""
        self.confirm_window = int(connection.transport_options.get("confirm_window") or 0)
        self.recovers = bool(connection.transport_options.get("recover"))
        self._scope = _CallScope()
        forks.on_fork(self)

    @property
    def transport_connection(self) -> TransportConnection:
        """The open transport connection. Raises `RecoverableConnectionError` if there is none."""
        return self.call_lifecycle().open_transport()

    @property
    def url_count(self) -> int:
        """The number of URLs in one round of failover."""
        return max(1, len(self.connection.alt))

    def open_channels(self) -> list[Channel]:
        """Return the channels that the application has opened and not closed."""
        return [cast("Channel", each.facade) for each in self.lifecycle.channels()]

    def notice_loss(self) -> None:
        """Check whether the connection was lost, so that the next use reconnects."""
        transport = self.lifecycle.transport
        if transport is not None:
            with suppress(*self.connection.connection_errors):
                transport.heartbeat_check()

    def reconnect_once(self) -> None:
        """Make one attempt with a new transport connection. A failure selects the next URL."""
        lifecycle = self.call_lifecycle()
        lifecycle.raise_if_closed()
        self.drop()
        try:
            self._attempt(lifecycle)
        except self.connection.recoverable_connection_errors:
            lifecycle.raise_if_closed()
            self.connection.maybe_switch_next()
            raise

    def _attempt(self, lifecycle: Lifecycle, timeout: float | None = None) -> None:
        """Connect to the current URL and restore all state, unless another thread has done so."""
        with self.lock:  # not held between attempts, so that other threads can use the outbox
            lifecycle.raise_if_closed()
            if lifecycle.connected:
                return
            if not (self.recovers or self.connection.buffer is not None or self.is_retrying()):
                lifecycle.discard_transactions()
            self.connection.declared_entities.clear()
            self._establish(lifecycle, self.dial(timeout))

    def dial(self, timeout: float | None = None) -> TransportConnection:
        """Open a transport connection to the current URL. Changes no state, so it needs no lock."""
        return self.connection._transport.connect(self._address(timeout))

    def adopt(self, lifecycle: Lifecycle, transport: TransportConnection) -> None:
        """Restore all state on a transport from `dial`, unless another call has reconnected."""
        with self.lock:
            if lifecycle.connected or lifecycle.closed:
                self.close_transport(transport)
            else:
                self.drop()
                self._establish(lifecycle, transport)

    def _establish(self, lifecycle: Lifecycle, transport: TransportConnection) -> None:
        default = self.connection._default_channel
        if default is not None and not default.lifecycle.needs_reopening():
            self.connection._default_channel = None
        resume = (
            None
            if self.connection.buffer is None
            else partial(self.connection.buffer.on_connected, lifecycle)
        )
        with ReplyDeadline(None):  # an interrupted recovery would have to start again
            run(lifecycle.establish(transport, self.connection.monotonic(), resume))
        lifecycle.wake_watcher()

    def _address(self, timeout: float | None) -> Address:
        """Build the address of the current URL, with a connect timeout of at most `timeout`."""
        options = self.connection.transport_options
        if self.connection.login_method is not None:
            options = {"login_method": self.connection.login_method, **options}
        address = self.connection.parameters.address(options)
        configured = address.connect_timeout
        if timeout is not None and (configured is None or timeout < configured):
            return replace(address, connect_timeout=timeout)
        return address

    def _retry_options(self) -> dict[str, Any]:
        """Return the transport options that are arguments of `ensure_connection`."""
        given = self.connection.transport_options
        return {name: given[name] for name in FAILOVER_OPTIONS if name in given}

    def failover_options(self) -> dict[str, Any]:
        """Return the arguments of `ensure_connection` for `default_channel`."""
        options = self._retry_options()
        policy = self._scope.policy
        if policy is not None:
            errback = policy.errback or options.get("errback")
            options |= {
                "errback": errback, "max_retries": policy.max_retries,
                "interval_start": policy.interval_start, "interval_step": policy.interval_step,
                "interval_max": policy.interval_max,
            }  # fmt: skip
        timeout = self.connection.transport_options.get("connect_retries_timeout")
        if timeout is None and options.get("max_retries") is None and self._scope.end is None:
            each = self.connection.parameters.connect_timeout
            timeout = each and each * self.url_count
        return {**options, "timeout": timeout}

    def call_in_scope(
        self,
        call: Callable[[], Any],
        timeout: float | None = None,
        policy: RetryPolicy | None = None,
        lifecycle: Lifecycle | None = None,
    ) -> Any:
        """Make a call that may connect, but that must not reopen the connection after `close`.

        Args:
            call: The function to call.
            timeout: The time limit for all connection attempts within the call, in seconds.
            policy: The retry settings to use instead of the transport options.
            lifecycle: The lifecycle that the call belongs to, if it began earlier.
        """
        scope = self._scope
        outer_lifecycle, outer_policy, outer_end = scope.lifecycle, scope.policy, scope.end
        try:
            scope.lifecycle = lifecycle or outer_lifecycle or self.lifecycle
            scope.policy = policy or outer_policy
            if timeout is not None:
                end = self.connection.monotonic() + timeout
                scope.end = end if outer_end is None else min(end, outer_end)
            return call()
        finally:
            scope.lifecycle, scope.policy, scope.end = outer_lifecycle, outer_policy, outer_end

    def call_lifecycle(self) -> Lifecycle:
        """Return the lifecycle in which this thread's current call began. It may be closed."""
        return self._scope.lifecycle or self.lifecycle

    def is_retrying(self) -> bool:
        """Return whether this thread's current call is retried if it fails."""
        return self._scope.policy is not None

    def time_left(self) -> float | None:
        """Return the seconds until the deadline of this thread's current call, if it has one."""
        return (
            None
            if self._scope.end is None
            else max(0.0, self._scope.end - self.connection.monotonic())
        )

    def call_by_policy(self, obj: Any, call: Callable[[], Any], policy: RetryPolicy) -> Any:
        """Make a call, and retry it according to a policy. See `ensure`."""
        retried = partial(call_with_retries, self.connection, obj, call, policy)
        return self.call_in_scope(retried, policy.timeout, policy)

    def prepare_to_drain(
        self, lifecycle: Lifecycle, timeout: float | None = None
    ) -> TransportConnection:
        """Connect if there is no transport, and restart the consumers of failed channels."""
        if lifecycle.transport is None:
            self.call_in_scope(self.connection.connect, lifecycle=lifecycle)
        lifecycle.restart_interrupted_consumers(
            lambda each: cast("Channel", each.facade)._reopen_within(timeout)
        )
        return lifecycle.transport or lifecycle.open_transport()  # a lost one raises its own error

    def recover_and_drain(
        self, lifecycle: Lifecycle, lost: BaseException, timeout: float | None
    ) -> None:
        """Reconnect and wait for an event, again after each further loss, within `timeout`."""
        end = None if timeout is None else monotonic() + timeout
        errors: tuple[type[Exception], ...] = (
            OperationalError,
            *self.connection.recoverable_connection_errors,
        )
        while True:
            logger.warning("the connection was lost, reconnecting: %s", lost)
            left, transport = None if end is None else max(0.001, end - monotonic()), None
            try:
                self.reconnect(lifecycle, left)
                transport = lifecycle.transport
                self.prepare_to_drain(lifecycle, left).drain(left)
                return
            except TimeoutError:
                raise
            except errors as error:
                is_exhausted = end is None and isinstance(error, OperationalError)
                if is_exhausted or lifecycle.closed or is_open(transport):
                    raise
                lost = error
            if end is not None and monotonic() >= end:
                raise TimeoutError(
                    f"could not reconnect to the broker within {timeout} seconds"
                ) from lost

    def reconnect(self, lifecycle: Lifecycle, timeout: float | None = None) -> None:
        """Replace a lost transport connection, unless another thread has done so."""
        with self.lock:
            if not (lifecycle.connected or lifecycle.closed):
                self.connection.collect()
        connect = partial(
            self.connection.ensure_connection, **self._retry_options(), timeout=timeout
        )
        self.call_in_scope(connect, lifecycle=lifecycle)

    def close_transport(self, transport: TransportConnection | None) -> None:
        """Close a transport connection, ignoring connection errors."""
        if transport is not None:
            with suppress(*self.connection.connection_errors):  # it was already lost
                transport.close()

    def forked(self, parent: int) -> None:
        """Reset the lock and the outbox in a forked child. Both belong to the parent."""
        forks.on_fork(self)  # for the child's own forks
        self.lock = threading.RLock()
        if self.connection.buffer is not None:
            self.connection.buffer.forked()

    def ensure_connection(  # noqa: PLR0913 -- Kombu's signature
        self,
        errback: Callable[[BaseException, float], object] | None = None,
        max_retries: int | None = None,
        interval_start: float = 2,
        interval_step: float = 2,
        interval_max: float = 30,
        callback: Callable[[], object] | None = None,
        reraise_as_library_errors: bool = True,
        timeout: float | None = None,
    ) -> None:
        """Connect if necessary. See `Connection.ensure_connection`."""
        scope, lifecycle = self._scope, self.call_lifecycle()
        self.notice_loss()
        if lifecycle.connected and lifecycle.state is not ConnectionState.RESTORING:
            return
        if scope.end is not None:
            left = max(MIN_ATTEMPT_TIMEOUT, scope.end - self.connection.monotonic())
            timeout = min(timeout, left) if timeout else left
        jitter = (
            scope.policy.jitter
            if scope.policy
            else self.connection.transport_options.get("jitter", 0)
        )
        backoff = Backoff(interval_start, interval_step, interval_max, jitter)
        errors = self.connection.recoverable_connection_errors
        connector = Connector(
            partial(self._attempt, lifecycle), self.connection.maybe_switch_next, self.url_count,
            lifecycle.raise_if_closed, self.connection.sleep, self.connection.monotonic,
        )  # fmt: skip
        policy = ReconnectPolicy(backoff, errors, max_retries, timeout, errback, callback)
        try:
            run(reconnect(connector, policy))
        except errors as error:
            if reraise_as_library_errors and not lifecycle.closed:
                raise OperationalError(str(error)) from error
            raise
        return

    def drop(self) -> None:
        """Close the transport connection, but retain the state needed to recover."""
        self.connection.declared_entities.clear()
        self.close_transport(self.lifecycle.disconnect())


def is_open(transport: TransportConnection | None) -> bool:
    """Return whether a transport connection exists and is open."""
    return transport is not None and not transport.closed
