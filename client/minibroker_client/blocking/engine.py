"""The reconnect engine of the blocking client: its lock, its connection attempts and its waits."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, cast

from minibroker.common import forks
from minibroker.common.interrupts import uninterruptible_if_embedded
from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.wire.amqp import spec

from ..exceptions import (
    ConnectionLost,
    ConsumerCancelled,
    InternalError,
    OperationalError,
    RecoverableConnectionError,
)
from ..lifecycle.channel import ChannelLifecycle, ChannelState
from ..lifecycle.connection import ConnectionLifecycle, ConnectionState
from ..lifecycle.consumers import StartedConsumer, describe_cancellation
from ..lifecycle.policy import BLOCKING
from ..lifecycle.reconnect import (
    MIN_ATTEMPT_TIMEOUT,
    Connector,
    Outage,
    reconnect,
)
from ..lifecycle.recovery import ExclusiveQueueLocked
from ..lifecycle.restarting import continue_slow_start
from ..settings.records import DELAYS, LIMITS, RetrySettings, Settings
from ..transport.base import Address, ClientConnection, Transport
from ..transport.deadlines import ReplyDeadline, current_deadline, time_until
from ..transport.steps import run
from .closing import finish_all
from .interface import PublicConnection
from .retry import RetryPolicy

if TYPE_CHECKING:
    from .keeping import BlockingKeeper
    from .window import Window

logger = logging.getLogger("minibroker_client.connection")


@dataclass(slots=True)
class WatcherHooks:
    """The calls from a connection to its `Watcher`, which any thread may make."""

    wake: Callable[[], None]
    stop: Callable[[], None]


@dataclass(slots=True)
class ChannelHooks:
    """The calls from the engine to a `Connection` about its public channel objects."""

    before_restoring: Callable[[], None]
    """Called under the lock, before the channels are restored on a new transport connection."""
    for_retry: Callable[[object], object]
    """Return the channel with which an object is revived before a retry."""


class Lifecycle(ConnectionLifecycle[ClientConnection]):
    """The state of a blocking connection, which wakes a `Watcher` when it has work to do."""

    watcher: WatcherHooks | None = None
    lost_consumers: tuple[StartedConsumer, ...] = ()
    """The consumers that the broker has ended, until `drain_events` has checked them."""
    is_closing = False

    def __init__(self) -> None:
        super().__init__(BLOCKING)
        self.windows: dict[Window, None] = {}
        """The windows that may have a failure to report, oldest first."""
        self.closing = threading.RLock()
        """Held by `close`. Publishes with `confirm_window` wait for it, so that its wait ends."""

    def lock_for_closing(self) -> threading.RLock:
        """Return `closing`, which publishes check from now on."""
        self.is_closing = True
        return self.closing

    def forked(self) -> None:
        """Replace the lock in a forked child, where the thread that holds it may not exist."""
        self.closing = threading.RLock()

    def on_consumer_lost(self, consumer: StartedConsumer) -> None:
        """Record the end of a consumer for `report_lost_consumers`."""
        self.lost_consumers += (consumer,)
        if consumer.rejection:
            self.on_consumers_interrupted()

    def report_lost_consumers(self) -> None:
        """Raise `ConsumerCancelled` once for the consumers that the broker has ended."""
        lost, self.lost_consumers = self.lost_consumers, ()
        if rejected := [
            each for each in lost if each.rejection and not self.is_consumed(each.queue)
        ]:
            listed = "; ".join(f"queue {each.queue!r}: {each.rejection}" for each in rejected)
            raise ConsumerCancelled(
                f"the broker rejected {len(rejected)} consumers during recovery ({listed}). "
                "Declare the queue and start the consumer again"
            )
        if cancelled := [each.queue for each in lost if not each.rejection]:
            cause = describe_cancellation(*cancelled)
            raise ConsumerCancelled(f"{cause}. Declare the queue and start the consumer again")

    def on_declarations_rejected(self) -> None:
        """Make the next `drain_events` raise the rejections, unless another call does so first."""
        self.on_consumers_interrupted()

    def report_rejections(self) -> None:
        """Raise `RecoveryIncomplete` once, if the broker has rejected declarations."""
        if (error := self.rejections.take_error()) is not None:
            raise error

    def set_watcher(self, watcher: WatcherHooks | None) -> None:
        """Register the connection's watcher, or remove it."""
        self.watcher = watcher

    def wake_watcher(self) -> None:
        """Have the watcher, if there is one, check the state in its event loop."""
        if (watcher := self.watcher) is not None:
            watcher.wake()

    def on_consumers_interrupted(self) -> None:
        """Record that consumers are to be restarted, which the watcher then does."""
        super().on_consumers_interrupted()
        self.wake_watcher()

    def close(self) -> ClientConnection | None:
        """End the lifecycle and its watcher, and return the transport for the caller to close."""
        if (watcher := self.watcher) is not None:
            watcher.stop()
        return super().close()


class _CallScope(threading.local):
    """The limits on connecting within the current thread's call. See `Engine.call_in_scope`."""

    lifecycle: Lifecycle | None = None
    policy: RetryPolicy | None = None
    end: float | None = None
    """The deadline, on the clock `Connection.monotonic`."""


@dataclass(slots=True)
class _TimedLock:
    lock: threading.RLock
    seconds: float

    def __enter__(self) -> None:
        if not self.lock.acquire(timeout=self.seconds):
            raise TimeoutError("another thread is still waiting for the broker")

    def __exit__(self, *_: object) -> None:
        self.lock.release()


class Engine:
    """Opens the transport connection of a `Connection`, and replaces it after a loss."""

    def __init__(
        self,
        connection: PublicConnection,
        transport: Transport,
        channel_hooks: ChannelHooks,
        shared_directory: bool,
    ) -> None:
        self.connection = connection
        self.transport = transport
        """The transport of the current URL."""
        self.channel_hooks = channel_hooks
        self._shared_directory = shared_directory
        self._parsed: tuple[dict[str, Any], Settings] | None = None
        self._outage: Outage | None = None
        """The outage that a `drain_events` call left unfinished when its timeout expired."""
        self._write_errors: set[str] = set()
        self.lock = threading.RLock()
        """Held during a connection attempt, and while a channel is reopened."""
        self.lifecycle = Lifecycle()
        """The connection's state. Closing ends it, and creates another for any later use."""
        self.scope = _CallScope()
        self._keeper: BlockingKeeper | None = None
        forks.on_fork(self.forked)

    @property
    def settings(self) -> Settings:
        """The parsed options. As in Kombu, a program may change `transport_options` later."""
        options, parsed = self.connection.transport_options, self._parsed
        if parsed is None or parsed[0] != options:
            if parsed is not None and options.get("buffer") and not parsed[1].buffer:
                raise ValueError("pass the option `buffer` to Connection: it cannot be added later")
            parsed = self._parsed = dict(options), Settings.of(options, self._shared_directory)
        return parsed[1]

    @property
    def recovers(self) -> bool:
        """Whether `drain_events` reconnects after a connection loss."""
        return self.settings.recover

    @property
    def temporary_errors(self) -> tuple[type[Exception], ...]:
        """The errors of a connection attempt that are retried."""
        return *self.connection.recoverable_connection_errors, InternalError

    @property
    def transport_connection(self) -> ClientConnection:
        """The open transport connection. Raises `RecoverableConnectionError` if there is none."""
        return self.call_lifecycle().open_transport()

    @property
    def _is_embedded(self) -> bool:
        return self.connection.parameters.is_embedded

    @property
    def url_count(self) -> int:
        """The number of URLs in one round of failover."""
        return max(1, len(self.connection.alt))

    def lock_in_time(self) -> AbstractContextManager[object]:
        """Return `lock`, which raises `TimeoutError` at the deadline of this thread's call."""
        left = time_until(current_deadline.get()) if self.scope.end is None else self.time_left()
        return self.lock if left is None else _TimedLock(self.lock, max(left, MIN_ATTEMPT_TIMEOUT))

    def notice_loss(self) -> None:
        """Check whether the connection was lost, so that the next use reconnects."""
        transport = self.lifecycle.transport
        if transport is not None:
            with suppress_errors(*self.connection.connection_errors):
                transport.heartbeat_check()

    # -- Connecting with retries

    def outage(self, retry: RetrySettings, now: float) -> Outage:
        """Begin a series of attempts on the connection's URLs."""
        return Outage(retry, now, self.url_count, self.connection.maybe_switch_next)

    def recovery(self, retry: RetrySettings, now: float) -> Outage:
        """Begin the attempts for `recover`. Waiting for an exclusive queue uses up no retries."""
        next_url = self.connection.maybe_switch_next
        return Outage(retry, now, self.url_count, next_url, (ExclusiveQueueLocked,))

    def is_usable(self) -> bool:
        """Return whether the connection is open and restored, after checking for a loss."""
        self.notice_loss()
        lifecycle = self.call_lifecycle()
        return lifecycle.connected and lifecycle.state is not ConnectionState.RESTORING

    def connect(self, retry: RetrySettings, wrap_errors: bool = True) -> None:
        """Connect if necessary, within the limits of `retry` and of this thread's current call."""
        if not self.is_usable():
            now = self.connection.monotonic()
            outage = self.outage(retry, now)
            if self.scope.end is not None:
                outage.end = min(outage.end, max(self.scope.end, now + MIN_ATTEMPT_TIMEOUT))
            self._run(self._attempt, outage, wrap_errors=wrap_errors)

    def _run(
        self, attempt: Callable[[Lifecycle, float | None], None], outage: Outage,
        deadline: float = inf, wrap_errors: bool = True,
    ) -> bool:  # fmt: skip
        connection, lifecycle = self.connection, self.call_lifecycle()
        connector = Connector(
            partial(attempt, lifecycle), self.temporary_errors, lifecycle.raise_if_closed,
            connection.sleep, connection.monotonic,
        )  # fmt: skip
        try:
            return run(reconnect(connector, outage, deadline))
        except connector.errors as error:
            reraise_interrupt()
            if wrap_errors and not lifecycle.closed:
                raise OperationalError(str(error)) from error
            raise

    def connect_on_first_use(self) -> None:
        """Connect for `default_channel`. Without any limit, stop after `connect_timeout`."""
        policy, settings = self.scope.policy, self.settings
        retry = settings.foreground_retry
        if policy is not None:
            retry = policy.for_connecting(settings.retry)
            if not policy.inherits_limits:
                retry = replace(retry, max_retries=policy.max_retries)
        if not retry.specified(*LIMITS) and self.scope.end is None:
            parameters = self.connection.parameters
            if parameters.is_shared_directory:  # one attempt waits for its broker to start
                retry = replace(retry, max_retries=0)
            else:
                each = parameters.connect_timeout
                retry = replace(retry, connect_retries_timeout=each and each * self.url_count)
        self.connect(retry)

    def reconnect_for_retry(self, policy: RetryPolicy, retries: int) -> None:
        """Reconnect before retry number `retries` of a call."""
        options, limit = self.settings.retry, policy.max_retries
        if not policy.inherits_limits:
            caller = "a call with max_retries=None" if limit is policy.timeout is None else ""
            options = options.without_limits(caller, "pass max_retries or timeout to the call")
        retry = policy.for_connecting(options)
        if limit is not None:
            retry = replace(retry, max_retries=max(limit - retries + 1, 1))
        self.connect(retry)

    def reconnect(self, lifecycle: Lifecycle, timeout: float | None = None) -> None:
        """Replace a lost transport connection, unless another thread has done so."""
        self._collect_if_lost(lifecycle)
        connect = partial(self.connect, self.settings.foreground_retry)
        self.call_in_scope(connect, timeout or None, lifecycle=lifecycle)

    def _collect_if_lost(self, lifecycle: Lifecycle) -> None:
        with self.lock_in_time():
            if not (lifecycle.connected or lifecycle.closed):
                self.connection.collect()

    # -- Single attempts

    def reconnect_once(self) -> None:
        """Make one attempt with a new transport connection. Pass a failure to an `Outage`."""
        lifecycle = self.call_lifecycle()
        lifecycle.raise_if_closed()
        self.drop()
        self._attempt(lifecycle)

    @uninterruptible_if_embedded
    def _attempt(self, lifecycle: Lifecycle, timeout: float | None = None) -> None:
        """Connect to the current URL and restore all state, unless another thread has done so."""
        with self.lock_in_time():  # not held between attempts, so that threads can use the outbox
            lifecycle.raise_if_closed()
            if lifecycle.connected:
                return
            self.connection.declared_entities.clear()
            self._establish(lifecycle, self.dial(timeout))

    def dial(self, timeout: float | None = None) -> ClientConnection:
        """Open a transport connection to the current URL. Changes no state, so it needs no lock."""
        return cast("ClientConnection", self.transport.connect(self._address(timeout)))

    def adopt(self, lifecycle: Lifecycle, transport: ClientConnection, report: bool = True) -> None:
        """Restore all state on a transport from `dial`, unless another call has reconnected.

        Without `report`, a later call reports the declarations and consumers that were rejected.
        """
        with self.lock:
            if lifecycle.connected or lifecycle.closed:
                self.close_transport(transport)
            else:
                self.drop()
                self._establish(lifecycle, transport, report)

    def _establish(
        self, lifecycle: Lifecycle, transport: ClientConnection, report: bool = True
    ) -> None:
        self.channel_hooks.before_restoring()
        resume = (
            None
            if self.connection.buffer is None
            else partial(self.connection.buffer.on_connected, lifecycle)
        )
        with ReplyDeadline(None):  # an interrupted recovery would have to start again
            run(lifecycle.establish(transport, self.connection.monotonic(), resume, report))
        self._outage = None
        lifecycle.wake_watcher()
        for each in list(lifecycle.windows):
            each.resume()
        if report:
            lifecycle.report_rejections()

    def _address(self, timeout: float | None) -> Address:
        """Build the address of the current URL, with a connect timeout of at most `timeout`."""
        options = self.connection.transport_options
        if self.connection.login_method is not None:
            options = {"login_method": self.connection.login_method, **options}
        return self.connection.parameters.address(
            options, timeout, bool(self.connection.alt), self._write_errors
        )

    # -- Reopening a channel

    @uninterruptible_if_embedded
    def reopen(self, lifecycle: Lifecycle, channel: ChannelLifecycle) -> None:
        """Reopen a channel if an error has closed it. Raises that error if no call has yet."""
        with self.lock_in_time():
            if channel.state is not ChannelState.FAILED:
                return
            with suppress(RecoverableConnectionError):
                # Any call on a closed channel raises the broker's error once.
                channel.transport.call(spec.BasicRecover(requeue=True))
            run(channel.reopen(lifecycle.open_transport()))
            with ReplyDeadline(None):
                channel.consumers.notify_dropped()

    def reopen_within(
        self, lifecycle: Lifecycle, channel: ChannelLifecycle, timeout: float | None
    ) -> None:
        """Call `reopen`, and wait at most `timeout` seconds for the broker's replies."""
        with ReplyDeadline(timeout):
            self.reopen(lifecycle, channel)

    # -- The scope of one call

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
        scope = self.scope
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
        return self.scope.lifecycle or self.lifecycle

    def is_retrying(self) -> bool:
        """Return whether this thread's current call is retried if it fails."""
        return self.scope.policy is not None

    def raises_connection_errors(self) -> bool:
        """Return whether a connection error in this thread's call reaches the application."""
        return not (self.recovers or self.connection.buffer is not None or self.is_retrying())

    def time_left(self) -> float | None:
        """Return the seconds until the deadline of this thread's current call, if it has one."""
        return (
            None
            if self.scope.end is None
            else max(0.0, self.scope.end - self.connection.monotonic())
        )

    # -- `drain_events`

    def on_drain_error(self, lifecycle: Lifecycle) -> None:
        """Start new transactions for the consumers, if the application learns of their loss."""
        if self.raises_connection_errors():
            lifecycle.discard_transactions()

    def prepare_to_drain(
        self, lifecycle: Lifecycle, timeout: float | None = None
    ) -> ClientConnection:
        """Connect if necessary, restart interrupted consumers, and raise what was not restored."""
        if lifecycle.transport is None:
            outage = self._outage
            if outage is not None and self._has_schedule():
                raise ConnectionLost("the connection was lost")  # `recover_and_drain` continues
            end = inf if outage is None else outage.end
            left = end - self.connection.monotonic() if end < inf else None
            self.call_in_scope(self.connection.connect, left, lifecycle=lifecycle)
        lifecycle.restart_interrupted_consumers(
            lambda each: self.reopen_within(lifecycle, each, timeout)
        )
        lifecycle.report_rejections()
        lifecycle.report_lost_consumers()
        return lifecycle.transport or lifecycle.open_transport()  # a lost one raises its own error

    def recover_and_drain(
        self, lifecycle: Lifecycle, lost: BaseException, timeout: float | None
    ) -> None:
        """Reconnect and wait for an event, again after each further loss, within `timeout`."""
        now = self.connection.monotonic
        deadline = inf if timeout is None else now() + timeout
        while True:
            if self._outage is None:
                logger.warning("the connection was lost, reconnecting: %s", lost)
            self._collect_if_lost(lifecycle)
            if error := self.call_in_scope(partial(self._recover, deadline), lifecycle=lifecycle):
                lost = error
                break
            left = None if timeout is None else max(0.001, deadline - now())
            transport = lifecycle.transport
            try:
                return self.prepare_to_drain(lifecycle, left).drain(left)
            except TimeoutError, ConsumerCancelled:
                raise
            except self.connection.recoverable_connection_errors as error:
                reraise_interrupt()
                if lifecycle.closed or is_open(transport):
                    raise
                lost = error
            if now() >= deadline:
                break
        raise TimeoutError(f"could not reconnect to the broker within {timeout} seconds") from lost

    def _has_schedule(self) -> bool:
        """Return whether the application has specified how often or when to retry."""
        return bool(self.settings.retry.specified("max_retries", *DELAYS))

    def _recover(self, deadline: float) -> Exception | None:
        """Begin or continue the outage. If `deadline` comes first, return the latest error.

        The limits apply to the whole outage, however many `drain_events` calls it spans. Without a
        schedule, each call starts its attempts afresh, so that a program that polls does not wait
        for default delays of up to 30 seconds.
        """
        now, retry = self.connection.monotonic, self.settings.foreground_retry
        whole = part = self._outage = self._outage or self.recovery(retry, now())
        if not self._has_schedule():
            part = self.recovery(retry, now())
            part.end = min(whole.end, deadline)
        try:
            if not self._run(partial(self._attempt_recovery, whole), part, deadline):
                return OperationalError(part.reason)
        except OperationalError as error:
            if part.end <= now() < whole.end:
                return error
            self._outage = None
            raise
        self._outage = None
        return None

    def _attempt_recovery(self, whole: Outage, lifecycle: Lifecycle, timeout: float | None) -> None:
        """Make an attempt. On a backend, the outage lasts until the consumers have fetched."""
        self._attempt(lifecycle, timeout)
        if (transport := lifecycle.transport) is not None:
            try:
                transport.check_consumers()
            except self.temporary_errors:
                self._outage = whole
                raise

    @uninterruptible_if_embedded
    def continue_slow_starts(self, lifecycle: Lifecycle, timeout: float | None) -> bool:
        """Let slowly starting consumers take more. Returns whether a callback has run meanwhile."""
        with ReplyDeadline(timeout):
            return any(
                run(continue_slow_start(channel, tag))
                for channel in lifecycle.channels()
                for tag in list(channel.consumers.active)
            )

    @property
    def keeper(self) -> BlockingKeeper:
        """The object that settles undecodable messages, on a connection of its own."""
        from .keeping import BlockingKeeper  # noqa: PLC0415 -- most programs never need it

        with self.lock:
            self._keeper = self._keeper or BlockingKeeper(self.dial)
            return self._keeper

    # -- Closing

    def finish_publishes(self) -> None:
        """Wait a limited time for pipelined publishes, and raise if any message has failed."""
        finish_all(self.lifecycle.windows)

    def end_lifecycle(self) -> ClientConnection | None:
        """Close the lifecycle and create another. Returns the transport for the caller to close."""
        ended, self.lifecycle, self._outage = self.lifecycle, Lifecycle(), None
        return ended.close()

    def close_transport(self, transport: ClientConnection | None) -> None:
        """Close a transport connection and the keeper's, ignoring connection errors."""
        if self._keeper is not None:
            self._keeper.close()
        if transport is not None:
            with suppress_errors(*self.connection.connection_errors):  # it was already lost
                transport.close()

    def forked(self, parent: int) -> None:
        """Reset the lock and the outbox in a forked child. Both belong to the parent."""
        forks.on_fork(self.forked)  # for the child's own forks
        self.lock, self._keeper = threading.RLock(), None
        self.lifecycle.forked()
        if self.connection.buffer is not None:
            self.connection.buffer.forked()

    @uninterruptible_if_embedded
    def drop(self) -> None:
        """Close the transport connection, but retain the state needed to recover."""
        self.connection.declared_entities.clear()
        self.close_transport(self.lifecycle.disconnect())


def is_open(transport: ClientConnection | None) -> bool:
    """Return whether a transport connection exists and is open."""
    return transport is not None and not transport.closed
