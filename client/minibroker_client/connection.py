"""The Kombu-compatible `Connection` of the blocking client, and its pools.

A `Connection` opens a transport connection on first use, and again after a connection loss, at the
same URL or an alternate. `blocking.engine` does the connecting and reconnecting.
"""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import chain
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Self, cast, overload

from minibroker.common.interrupts import hands_over_if_embedded, uninterruptible_if_embedded
from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt
from minibroker.common.urls import is_url

from .blocking.closing import close_without_masking, log_unreported
from .blocking.engine import ChannelHooks, Engine, is_open
from .blocking.ensuring import call_by_policy, call_with_reconnects
from .blocking.retry import NO_JITTER, ONE_SECOND, RetryPolicy
from .channel import Channel, maybe_channel
from .consumer import Consumer
from .exceptions import ChannelLimitExceeded, ConnectionLimitExceeded, ConnectionLost, InternalError
from .lifecycle.connection import ConnectionState
from .lifecycle.failures import reports_earlier
from .lifecycle.reconnect import (
    FAILOVER_STRATEGIES,
)
from .producer import Producer
from .queue import Queue
from .reconnecting_channel import ReconnectingChannel
from .resource import Resource
from .settings.options import TLS_PORTS, family_of
from .settings.parameters import MASK, QUERY_PARTS, URL_PARTS, Parameters, Password, destinations
from .settings.records import FOREGROUND, LIMITS, ONE_ROUND, RetrySettings, Unset
from .settings.resolving import check_url, resolve_options
from .settings.spelling import suggest_keywords
from .simple import SimpleBuffer, SimpleQueue
from .transport import get_transport
from .transport.base import Capabilities, EmbeddedBroker, Transport
from .transport.kombu import KombuTransport, transport_class
from .transport.steps import run

if TYPE_CHECKING:
    from .outbox.buffer import Buffer
    from .watcher import Watcher

__all__ = [
    "BrokerConnection", "ChannelPool", "Connection", "ConnectionPool", "is_connection",
    "maybe_channel", "roundrobin_failover",
]  # fmt: skip

logger = logging.getLogger(__name__)
SLEEP_SLICE = 0.1
"""Seconds between checks for `close` during a delay. Polling, unlike a lock, is safe if a signal
handler closes the connection.
"""
TWO_SECONDS, THIRTY_SECONDS = Unset(2), Unset(30)
GLOBAL_PREFETCH = (3, 3), (4, 0)
"""The range of RabbitMQ versions in which the `global` flag of `basic.qos` has RabbitMQ's own
meaning for classic queues. Source: its documentation of consumer prefetch."""


def roundrobin_failover(urls: list[str]) -> Iterator[str]:
    """Yield the URLs in turn, indefinitely. This is the `"round-robin"` failover strategy."""
    return FAILOVER_STRATEGIES["round-robin"](urls)


class _Parameter[T]:
    """A descriptor for one connection parameter. A new value takes effect at the next connect."""

    def __init__(self, default: Callable[[Connection], T] | None = None) -> None:
        self._default = default

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, connection: None, owner: type) -> Self: ...
    @overload
    def __get__(self, connection: Connection, owner: type) -> T: ...
    def __get__(self, connection: Connection | None, owner: type) -> T | Self:
        if connection is None:
            return self
        value: T = getattr(connection.parameters, self._name)
        return self._default(connection) if value is None and self._default else value

    def __set__(self, connection: Connection, value: T) -> None:
        changed: dict[str, Any] = {self._name: value}
        connection.parameters = replace(connection.parameters, **changed)


def _default_port(connection: Connection) -> int | None:
    """Return the default port of the connection's transport, or `None` for a Unix socket."""
    parameters = connection.parameters
    if (parameters.hostname or "").startswith("/"):
        return None
    default = connection.get_transport_cls().default_port
    return TLS_PORTS.get(family_of(parameters.transport), default) if connection.ssl else default


def _default_user(connection: Connection) -> str | None:
    """Return the default user name and password: `guest` for AMQP, otherwise `None`."""
    return "guest" if connection.get_transport_cls().driver_type == "amqp" else None


class Connection:
    """A connection to a broker. It connects on first use and is thread-safe.

    Use it as a context manager to close it. Values in the URL take precedence over the other
    arguments.

    Args:
        hostname: A broker URL such as `memory://name` or `amqp://localhost`; several URLs for
            failover (a list, or a string separated by `;`); or an in-process `Broker`, which stays
            open when the connection closes.
        userid: The user name.
        password: The password, or a function that returns it. The function is called on each
            connection attempt, and from another thread before a JWT expires.
        virtual_host: The virtual host. Defaults to `/`.
        port: The port. Defaults to the transport's standard port.
        ssl: `True` to use TLS, or a dict of TLS settings such as `ca_certs`.
        transport: The URL scheme to use if `hostname` has none. Defaults to `amqp`.
        connect_timeout: The timeout for one connection attempt, in seconds.
        transport_options: See docs/reference/transport-options.md. On every transport,
            `confirm_window` lets publishes run ahead of their confirms, and `max_retries`,
            `interval_start`, `interval_step`, `interval_max`, `connect_retries_timeout`, `errback`
            and `callback` control connection retries.
        heartbeat: The heartbeat interval, in seconds. `None` accepts the broker's proposal and 0
            disables heartbeats. Over `amqp://`, it is rounded up to whole seconds.
        failover_strategy: `"round-robin"`, `"shuffle"`, or a function that takes the list of URLs
            and returns an infinite iterator over them.
        alternates: More URLs to fail over to.
        login_method: The SASL mechanism: `PLAIN`, `AMQPLAIN` or `EXTERNAL`.

    Raises:
        ValueError: A URL is invalid, or no transport supports its scheme.

    Example:
        ```python
        from minibroker_client import Connection

        with Connection("memory://") as connection:
            channel = connection.channel()
            channel.declare_queue("jobs", durable=True)
            channel.publish("", "jobs", b"hello")
            assert channel.get("jobs", no_ack=True).body == b"hello"
        ```
    """

    _pool: ConnectionPool | None = None
    """The pool that the connection is released to."""
    failover_strategies = FAILOVER_STRATEGIES

    buffer: Buffer | None = None
    """The buffer of unconfirmed messages, or `None` without the `buffer` transport option."""

    _copied_query = ""
    """The original's query string in a copy, because no constructor argument can carry it."""
    _was_closed = False
    _handled: BaseException | None = None
    """The exception that was being handled when the `with` block began, if any."""
    _default_channel: Channel | None = None
    _described: KombuTransport | None = None

    connection_errors = KombuTransport.connection_errors
    channel_errors = KombuTransport.channel_errors
    recoverable_connection_errors = KombuTransport.recoverable_connection_errors
    recoverable_channel_errors = KombuTransport.recoverable_channel_errors

    login_method: str | None = None
    """The SASL mechanism for AMQP. The transport option of the same name takes precedence."""

    monotonic: Callable[[], float] = staticmethod(monotonic)
    """The function that returns the monotonic time in seconds. Tests can replace it."""

    _transport_of: Callable[[str], Transport] = staticmethod(get_transport)
    """The function that returns the transport for a URL scheme."""

    hostname = _Parameter["str | None"]()
    userid = _Parameter["str | None"](_default_user)
    password = _Parameter[Password](_default_user)
    virtual_host = _Parameter[str]()
    port = _Parameter["int | None"](_default_port)
    connect_timeout = _Parameter["float | None"]()
    heartbeat = _Parameter["float | None"]()

    @suggest_keywords
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        hostname: str | Sequence[str] | EmbeddedBroker | None = "localhost",
        userid: str | None = None,
        password: Password = None,
        virtual_host: str | None = None,
        port: int | None = None,
        ssl: bool | Mapping[str, Any] = False,
        transport: str | None = None,
        connect_timeout: float | None = 5,
        transport_options: Mapping[str, Any] | None = None,
        heartbeat: float | None = None,
        failover_strategy: str | Callable[[list[str]], Iterator[str]] = "round-robin",
        alternates: Iterable[str] | None = None,
        *,
        login_method: str | None = None,
    ) -> None:
        self.login_method = login_method or self.login_method
        urls, broker = destinations(hostname)
        transport = (transport or "amqp") if broker is None else "memory"
        base = Parameters(
            None, userid, password, virtual_host or "/", port, ssl, transport, connect_timeout,
            heartbeat, broker,
        )  # fmt: skip
        self._base = base = base.with_options(transport_options or {})
        """The defaults for the parts that a URL omits."""
        first = base.with_url(urls[0]) if urls else base
        if self._copied_query:
            first = replace(first, query=self._copied_query)
        self.parameters = self._first = first
        self._scheme = _scheme(urls[0]) if urls else None
        """The scheme of the current URL, as it was written."""
        self.alt = [*(urls if len(urls) > 1 else ()), *(alternates or ())]
        places = [self.parameters, *(base.with_url(each) for each in self.alt)]
        self.transport_options: dict[str, Any] = resolve_options(transport_options, places)
        self.failover_strategy = failover_strategy or "round-robin"
        first_transport = self._transport_for(self.parameters)
        self.cycle = self._failover_order(places) if self.alt else None
        hooks = ChannelHooks(self._forget_default_channel, self._channel_for_retry)
        is_shared = all(each.is_shared_directory for each in places)
        self._engine = Engine(self, first_transport, hooks, is_shared)
        self.declared_entities: set[int] = set()
        """The hashes of the entities that `maybe_declare` has declared since the last connect."""
        if buffer := self._engine.settings.buffer:
            from .blocking.outbox_host import EngineHost  # noqa: PLC0415 -- only for a buffer
            from .outbox.buffer import Buffer  # noqa: PLC0415 -- slow to import
            from .outbox.offline import OFFLINE  # noqa: PLC0415 -- only for a buffer

            self._offline = OFFLINE
            self.buffer = Buffer(EngineHost(self._engine), buffer)

    # -- connecting

    def _transport_for(self, parameters: Parameters) -> Transport:
        if not parameters.is_shared_directory:
            return self._transport_of(parameters.transport)
        from .network import shared_directory  # noqa: PLC0415 -- like every transport

        return shared_directory.transport

    def _failover_order(self, places: list[Parameters]) -> Iterator[str]:
        strategy = self.failover_strategy
        if isinstance(strategy, str):
            if strategy not in FAILOVER_STRATEGIES:
                known = ", ".join(sorted(FAILOVER_STRATEGIES))
                raise ValueError(f"unknown failover strategy {strategy!r} (available: {known})")
            strategy = FAILOVER_STRATEGIES[strategy]
        for place in places:
            self._transport_of(place.transport)  # fails now, not at the failover
        urls = strategy(self.alt)
        first = next(urls)
        in_use = self._base.with_url(first).identity() == self.parameters.identity()
        return urls if in_use else chain((first,), urls)

    @property
    def connected(self) -> bool:
        """Whether the connection is currently open."""
        return self._engine.lifecycle.connected

    @property
    def is_closed(self) -> bool:
        """Whether the application has closed the connection and not reopened it since."""
        return self._was_closed and self._engine.lifecycle.state is ConnectionState.NEW

    def connect(self) -> Self:
        """Connect if not already connected, trying each URL once.

        If every attempt fails, the transport's own error is raised. Use `ensure_connection` to
        retry.

        Returns:
            The connection itself.
        """
        engine = self._engine
        if not engine.is_usable():
            engine.connect(ONE_ROUND.over(engine.settings.retry), wrap_errors=False)
        return self

    def ensure_connection(  # noqa: PLR0913 -- Kombu's signature
        self,
        errback: Callable[[BaseException, float], object] | None = None,
        max_retries: int | None = None,
        interval_start: float = TWO_SECONDS,
        interval_step: float = TWO_SECONDS,
        interval_max: float = THIRTY_SECONDS,
        callback: Callable[[], object] | None = None,
        reraise_as_library_errors: bool = True,
        timeout: float | None = None,
    ) -> Self:
        """Connect if not already connected, retrying and failing over as needed.

        A connection that the broker has closed counts as not connected. Each URL is tried at least
        once, and each attempt takes at most `connect_timeout`. The client waits only after a full
        round of URLs has failed.

        The transport options supply the delays that are not passed here, and their `errback` and
        `callback` are called too. As in Kombu, only the arguments limit the retries.

        Args:
            errback: Called with `(error, seconds)` after each failure that will be retried.
                `seconds` is the delay before the next attempt.
            max_retries: The maximum number of retries. `None` means no limit.
            interval_start: The first delay, in seconds.
            interval_step: The amount added to each further delay, in seconds.
            interval_max: The maximum delay, in seconds.
            callback: Called about once per second while waiting.
            reraise_as_library_errors: Wrap the final error in `OperationalError`. If false, the
                transport's own error is raised.
            timeout: The time limit for all attempts together, in seconds.

        Returns:
            The connection itself.

        Raises:
            OperationalError: `max_retries` or `timeout` was reached.
            ConnectionLost: Another thread or a signal handler closed the connection.
            RecoveryIncomplete: The client has reconnected, but the broker rejected a declaration.
        """
        engine = self._engine
        if engine.is_usable():
            return self
        given = RetrySettings.of({
            "interval_start": interval_start, "interval_step": interval_step,
            "interval_max": interval_max, "max_retries": max_retries,
            "connect_retries_timeout": timeout, "errback": errback, "callback": callback,
        })  # fmt: skip
        options = engine.settings.retry.without_limits(
            "" if given.specified(*LIMITS) else "ensure_connection",
            "pass max_retries or timeout to it, or set connect_max_retries on a ConsumerMixin",
        )
        engine.connect(given.over(options).over(FOREGROUND), reraise_as_library_errors)
        return self

    def sleep(self, seconds: float) -> None:
        """Wait between two attempts, or until the connection is closed. Tests can replace this.

        Args:
            seconds: The delay.
        """
        lifecycle = self._engine.call_lifecycle()
        while seconds > 0 and not lifecycle.closed:
            time.sleep(min(seconds, SLEEP_SLICE))
            seconds -= SLEEP_SLICE

    # -- waiting for events

    def drain_events(self, timeout: float | None = None) -> None:
        """Wait for one event and handle it. A delivery is passed to its consumer's callbacks.

        If the connection is lost, the transport's error is raised. With the transport option
        `recover`, the client instead reconnects within the timeout, using the retry settings in the
        transport options. Their limits count from the loss, across calls that time out.

        Args:
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Raises:
            TimeoutError: No event arrived in time. `socket.timeout` is the same class.
            RecoverableConnectionError: The connection was closed, before or during the call.
            ConsumerCancelled: The broker has cancelled a consumer that has no `on_cancel`, or has
                rejected it during recovery. This is raised once, and not if this connection deleted
                the queue.
            RecoveryIncomplete: The broker rejected a declaration during recovery.
            OperationalError: Reconnecting has reached `max_retries` or `connect_retries_timeout`.
        """
        lifecycle = self._engine.lifecycle
        if lifecycle.lost_consumers:
            lifecycle.report_lost_consumers()
        transport = lifecycle.transport
        if transport is None and self.is_closed and not lifecycle.channels():
            raise ConnectionLost("the connection is closed")
        try:
            while transport is None or lifecycle.has_interrupted_consumers:
                transport = self._engine.prepare_to_drain(lifecycle, timeout)
                if self._engine.continue_slow_starts(lifecycle, timeout):
                    return
            transport.drain(timeout)
        except self._engine.temporary_errors as error:
            engine = self._engine
            if transport is not None and isinstance(error, TimeoutError | InternalError):
                raise  # these are retried only if a connection attempt has raised them
            if is_open(transport or lifecycle.transport) or lifecycle.closed or not engine.recovers:
                engine.on_drain_error(lifecycle)
                raise
            engine.recover_and_drain(lifecycle, error, timeout)
        if lifecycle.lost_consumers:
            lifecycle.report_lost_consumers()

    def watch(self, schedule: Callable[[Callable[[], None]], object] | None = None) -> Watcher:
        """Let an event loop, such as a GUI's, receive this connection's events without polling.

        Use this instead of `drain_events`. Callbacks run in the thread that calls
        `Watcher.dispatch`. With the transport option `recover`, the watcher reconnects in the
        background. Closing the connection stops the watcher. See docs/embedding/gui.md for Qt and
        Tk.

        Args:
            schedule: A thread-safe function that makes the event loop call its argument soon, such
                as Tk's `after_idle`. It is called in a background thread with `Watcher.dispatch`.
                Without it, call `dispatch` whenever `Watcher.fileno()` is readable.

        Returns:
            The new watcher. The connection is opened first if necessary.

        Raises:
            NotImplementedError: The connection uses a backend such as Redis or SQS.
            RuntimeError: The connection already has a watcher.

        Example:
            ```python
            import select
            from minibroker_client import Connection

            with Connection("memory://") as connection, connection.watch() as watcher:
                channel, received = connection.channel(), []
                channel.declare_queue("jobs", durable=True)
                channel.consume("jobs", received.append, no_ack=True)
                channel.publish("", "jobs", b"hello")
                select.select([watcher], [], [])
                watcher.dispatch()
                assert received[0].message.body == b"hello"
            ```
        """
        from .watcher import Watcher  # noqa: PLC0415 -- most programs never need it

        with self._engine.lock:
            if self._engine.lifecycle.watcher is not None:
                raise RuntimeError("the connection already has a watcher: close that one first")
            return Watcher(self.connect(), schedule)

    # -- channels

    def channel(self) -> Channel:
        """Open and return a new channel, connecting first if necessary."""
        self.connect()
        return self._new_channel()

    @uninterruptible_if_embedded
    def _new_channel(self, offline: bool = False) -> Channel:
        if offline:
            return Channel(self, self._offline)
        confirm = self._engine.settings.confirm_publish
        if confirm is None:  # a backend's publish waits for the reply anyway
            confirm = (
                self.buffer is None and self.capabilities._is_backend and self.capabilities.confirms
            )
        engine = self._engine
        if not (engine.recovers and self.parameters.is_shared_directory):
            return Channel(self, engine.transport_connection, confirm)
        return call_with_reconnects(
            engine,
            engine.call_lifecycle(),
            lambda: ReconnectingChannel(self, engine.transport_connection, confirm),
        )

    def _open_channels(self) -> list[Channel]:
        """Return the channels that the application has opened and not closed."""
        return [cast("Channel", each.facade) for each in self._engine.lifecycle.channels()]

    @property
    def default_channel(self) -> Channel:
        """The channel that is used when the connection is passed in place of a channel.

        It is opened on first use, and again after the channel or the connection was closed.
        Connection attempts follow the retry settings in `transport_options` (`max_retries`,
        `interval_start` and so on), or the retry policy of the current call (see `ensure`), for at
        most `connect_retries_timeout` seconds. If neither that option nor `max_retries` is set,
        they stop after `connect_timeout`.
        """
        self._engine.call_lifecycle().raise_if_closed()
        channel = self._default_channel
        if channel is not None and channel.is_open and self.connected:
            return channel
        if self.buffer is not None:
            return self._default_channel_for(self.buffer)
        if not self.connected:
            self._engine.connect_on_first_use()
        return self._online_channel()

    def _default_channel_for(self, buffer: Buffer) -> Channel:
        """Return the default channel of a connection whose publishes do not require the broker."""
        lifecycle = self._engine.call_lifecycle()
        with self._engine.lock_in_time():  # so that the buffer's thread cannot reconnect in between
            try:
                if buffer._try_to_connect():
                    return self._online_channel()
            except self.recoverable_connection_errors:
                reraise_interrupt()
                if lifecycle.connected or lifecycle.closed:
                    raise
            return self._offline_channel()

    def _online_channel(self) -> Channel:
        with self._engine.lock_in_time():
            channel = self._default_channel
            if channel is None or not channel.is_open:
                channel = self._default_channel = self._new_channel()
            return channel

    def _offline_channel(self) -> Channel:
        """Return the default channel while the broker is unreachable and publishes are buffered."""
        for channel in self._engine.lifecycle.interrupted_channels():
            run(channel.attach(self._offline))
        if self._default_channel is None or self._default_channel.closed:
            self._default_channel = self._new_channel(offline=True)
        return self._default_channel

    def _forget_default_channel(self) -> None:
        """Forget the default channel, unless the reconnect that is beginning will restore it."""
        default = self._default_channel
        if default is not None and not default._lifecycle.needs_reopening():
            self._default_channel = None

    def _channel_for_retry(self, obj: object) -> Channel:
        """Return the default channel, or `obj`'s own if that has a mode or a batch to keep."""
        default = self.default_channel
        own: Channel | None = getattr(obj, "_channel", None)
        if own is None or own not in self._open_channels():
            return default
        has_mode = own._lifecycle.confirming or own._transactional
        return own if has_mode or own._publisher.current_batch() is not None else default

    def wait_for_confirms(self, timeout: float | None = None) -> None:
        """Block until the broker has confirmed every message published on this connection.

        Use this with `confirm_window` or an outbox, or to have a data directory sync its messages.
        The client reconnects as often as necessary for messages in an outbox, and for those that
        were published with `retry=True`. Other threads' batches are not included.

        Args:
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Raises:
            MessageNacked: The broker rejected a message.
            MessageReturned: A mandatory message was unroutable and no callback handled it.
            RecoverableConnectionError: A channel or the connection closed before all confirms
                arrived.
            TimeoutError: The timeout expired first.
            ValueError: The transport option `confirm_publish` is false.
        """
        if self.buffer is not None:
            self.buffer.flush(timeout)
            return
        end = None if timeout is None else monotonic() + timeout
        channels = self._open_channels()
        for channel in [each for each in channels if each._publisher.reports_failures] or channels:
            channel.wait_for_confirms(0, timeout)
            timeout = None if end is None else max(0.0, end - monotonic())

    def heartbeat_check(self, rate: int = 2) -> None:
        """Check the connection's heartbeats, and raise a connection error if it has been lost.

        Kombu programs call this about once per second. The client also sends heartbeats from a
        background thread. This method never reconnects, so omit it from a `drain_events` loop that
        relies on the transport option `recover`.

        Args:
            rate: Ignored.
        """
        transport = self._engine.lifecycle.transport
        if transport is not None:
            transport.heartbeat_check()

    def maybe_switch_next(self) -> None:
        """Switch to the next failover URL, if there is one, without connecting."""
        if self.cycle is not None:
            self.switch(next(self.cycle))

    def switch(self, conn_str: str) -> None:
        """Drop the current connection and use another URL from now on, without connecting.

        Open channels are restored on the new broker at the next connect.

        Args:
            conn_str: A URL or a bare host name.

        Raises:
            ValueError: The URL is invalid, or no transport supports its scheme.
        """
        known = self._base if is_url(conn_str) else self._first  # completes a bare host name
        parameters = known.with_url(conn_str)
        transport = self._transport_for(parameters)  # an error changes nothing
        if conn_str not in self.alt:
            check_url(self.transport_options, parameters)
        self._engine.drop()
        self.parameters, self._engine.transport = parameters, transport
        self._scheme = _scheme(conn_str) or self._scheme

    @property
    def client(self) -> Self:
        """The connection itself, for Kombu code that uses `channel.connection.client`."""
        return self

    # -- factories

    def Producer(self, channel: Channel | None = None, *args: Any, **kwargs: Any) -> Producer:  # noqa: N802 -- Kombu's name
        """Create a producer.

        Args:
            channel: The channel to publish on. Defaults to this connection's default channel.
            *args: Positional arguments for `Producer`, after `channel`.
            **kwargs: Keyword arguments for `Producer`.

        Returns:
            The new producer.
        """
        return Producer(channel or self, *args, **kwargs)

    def Consumer(  # noqa: N802 -- Kombu's name
        self,
        queues: Queue | Iterable[Queue] | None = None,
        channel: Channel | None = None,
        *args: Any,
        **kwargs: Any,
    ) -> Consumer:
        """Create a consumer.

        Args:
            queues: The queue or queues to consume from.
            channel: The channel to consume on. Defaults to this connection's default channel.
            *args: Positional arguments for `Consumer`, after `queues`.
            **kwargs: Keyword arguments for `Consumer`.

        Returns:
            The new consumer, not yet started.
        """
        return Consumer(channel or self, queues, *args, **kwargs)

    def SimpleQueue(  # noqa: N802 -- Kombu's name and signature
        self,
        name: str | Queue,
        no_ack: bool | None = None,
        queue_opts: Mapping[str, Any] | None = None,
        queue_args: Mapping[str, Any] | None = None,
        exchange_opts: Mapping[str, Any] | None = None,
        channel: Channel | None = None,
        **kwargs: Any,
    ) -> SimpleQueue:
        """Declare a durable queue with a `put`/`get` interface.

        Args:
            name: The name of the queue and its exchange, or a `Queue` to use.
            no_ack: Return messages that need no ack. Defaults to false.
            queue_opts: Keyword arguments for `Queue`.
            queue_args: Raw queue arguments, such as `x-max-length`.
            exchange_opts: Keyword arguments for `Exchange`.
            channel: The channel to use. Defaults to this connection's default channel.
            **kwargs: Further arguments for `SimpleQueue`.

        Returns:
            The new `SimpleQueue`.
        """
        return SimpleQueue(
            channel or self, name, no_ack, queue_opts, queue_args, exchange_opts,
            **kwargs,
        )  # fmt: skip

    def SimpleBuffer(  # noqa: N802 -- Kombu's name and signature
        self,
        name: str | Queue,
        no_ack: bool | None = None,
        queue_opts: Mapping[str, Any] | None = None,
        queue_args: Mapping[str, Any] | None = None,
        exchange_opts: Mapping[str, Any] | None = None,
        channel: Channel | None = None,
        **kwargs: Any,
    ) -> SimpleBuffer:
        """Declare a transient, exclusive queue with a `put`/`get` interface.

        Args:
            name: The name of the queue and its exchange, or a `Queue` to use.
            no_ack: Return messages that need no ack. Defaults to true.
            queue_opts: Keyword arguments for `Queue`.
            queue_args: Raw queue arguments, such as `x-max-length`.
            exchange_opts: Keyword arguments for `Exchange`.
            channel: The channel to use. Defaults to this connection's default channel.
            **kwargs: Further arguments for `SimpleBuffer`.

        Returns:
            The new `SimpleBuffer`.
        """
        return SimpleBuffer(
            channel or self, name, no_ack, queue_opts, queue_args, exchange_opts,
            **kwargs,
        )  # fmt: skip

    def Pool(self, limit: int | None = None) -> ConnectionPool:  # noqa: N802 -- Kombu's name
        """Create a pool of connections with the same settings as this one.

        Args:
            limit: The maximum number of connections. `None` means no limit.

        Returns:
            The new pool.
        """
        return ConnectionPool(self, limit)

    def ChannelPool(self, limit: int | None = None) -> ChannelPool:  # noqa: N802 -- Kombu's name
        """Create a pool of channels on this connection.

        Args:
            limit: The maximum number of channels. `None` means no limit.

        Returns:
            The new pool.
        """
        return ChannelPool(self, limit)

    # -- settings

    @property
    def ssl(self) -> bool | Mapping[str, Any]:
        """Whether the connection uses TLS, or its TLS settings."""
        return self.parameters.ssl or self.parameters.transport in {"amqps", "minibrokers"}

    @ssl.setter
    def ssl(self, ssl: bool | Mapping[str, Any]) -> None:
        self.parameters = replace(self.parameters, ssl=ssl)

    @property
    def host(self) -> str:
        """The host and port as `host:port`."""
        return f"{self.hostname or ''}:{self.port or ''}".removesuffix(":")

    @property
    def transport_cls(self) -> str:
        """The URL scheme as it was written, for example `pyamqp` rather than `amqp`."""
        return self._scheme or self.parameters.transport

    def get_transport_cls(self) -> type[KombuTransport]:
        """Return the class of the `transport` attribute."""
        return transport_class(
            self.parameters.transport,
            self._engine.transport.capabilities,
            self._engine.transport.default_port,
        )

    @property
    def capabilities(self) -> Capabilities:
        """The features that the transport supports."""
        return self._engine.transport.capabilities

    @property
    def _is_embedded(self) -> bool:
        return self.parameters.is_embedded

    @property
    def supports_heartbeats(self) -> bool:
        """Whether the transport supports heartbeats."""
        return self.capabilities.heartbeats

    def completes_cycle(self, retries: int) -> bool:
        """Check whether a retry completes a round of the failover URLs.

        Args:
            retries: The number of retries so far.

        Returns:
            `True` if every URL has been tried in this round, or if there are no alternates.
        """
        return not self.alt or not (retries + 1) % len(self.alt)

    def settings(self) -> dict[str, Any]:
        """Return the connection's constructor arguments as a dict, without transport defaults."""
        parameters = self.parameters
        return {
            "hostname": parameters.broker or parameters.hostname,
            "userid": parameters.userid,
            "password": parameters.password,
            "virtual_host": parameters.virtual_host,
            "port": parameters.port,
            "ssl": parameters.ssl,
            "transport": parameters.transport,
            "connect_timeout": parameters.connect_timeout,
            "transport_options": self.transport_options,
            "heartbeat": parameters.heartbeat,
            "failover_strategy": self.failover_strategy,
            "alternates": self.alt,
            "login_method": self.login_method,
        }

    def info(self) -> dict[str, Any]:
        """Return the constructor arguments as a dict, with the default user, password and port."""
        shown = {name: getattr(self, name) for name in ("userid", "password", "port")}
        return {**self.settings(), **shown}

    def as_uri(self, include_password: bool = False, mask: str = MASK) -> str:
        """Format the connection's URL.

        Args:
            include_password: Include the real password.
            mask: The string to show in place of the password.

        Returns:
            The URL currently in use.
        """
        return self.parameters.as_uri(include_password, mask)

    def identity(self) -> tuple[object, ...]:
        """Return a key that is equal for connections with the same class, broker and settings."""
        options = repr(self.parameters.ssl), repr(self.transport_options)
        return (type(self), *self.parameters.identity(), self.login_method, *options)

    def supports_exchange_type(self, exchange_type: str) -> bool:
        """Check whether the transport supports an exchange type.

        Args:
            exchange_type: The type, such as `topic`.

        Returns:
            `True` if the type is supported.
        """
        return exchange_type in self.capabilities.exchange_types

    def _overridden(self) -> dict[str, Any]:
        """Return the arguments and options that the current URL overrides."""
        base = {name: getattr(self._base, name) for name in (*URL_PARTS, *QUERY_PARTS)}
        return {name: said for name, said in base.items() if said != getattr(self.parameters, name)}

    # -- transport and broker information

    def create_transport(self) -> KombuTransport:
        """Return a new Kombu-style transport object for this connection. See `transport`."""
        return self.get_transport_cls()(client=self)

    @property
    def transport(self) -> KombuTransport:
        """A Kombu-style object that describes the transport and its features."""
        kind, described = self.get_transport_cls(), self._described
        if described is None or type(described) is not kind:
            described = self._described = kind(client=self)
        return described

    @property
    def connection(self) -> Self | None:
        """The connection itself, connected on access, or `None` after `close`.

        In Kombu this attribute is the underlying library's connection object.
        """
        return None if self.is_closed else self.connect()

    @property
    def is_evented(self) -> bool:
        """Whether Kombu's event loop can drive the connection. Always false."""
        return self.transport.supports_ev

    def get_heartbeat_interval(self) -> float:
        """Return the negotiated heartbeat interval in seconds, or 0 if there are no heartbeats.

        Raises:
            RecoverableConnectionError: The connection is not open.
        """
        return self._engine.transport_connection.heartbeat

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """The properties that an AMQP broker announced, such as `product` and `version`."""
        return self._engine.transport_connection.server_properties

    @property
    def qos_semantics_matches_spec(self) -> bool:
        """Whether `qos` limits the whole channel without the `global` flag.

        False for RabbitMQ from 3.3 up to, but not including, 4.0, where the limit then applies to
        each consumer.
        """
        said = self.server_properties
        if said.get("product") != "RabbitMQ":
            return True
        parts = str(said.get("version") or "0").split(".")
        version = tuple(int(part) for part in parts[:2] if part.isdecimal())
        since, until = GLOBAL_PREFETCH
        return not since <= version < until

    @property
    def manager(self) -> Any:
        """A management API client, as returned by `get_manager()`."""
        return self.get_manager()

    def get_manager(self, *args: Any, **kwargs: Any) -> Any:
        """Create a client for RabbitMQ's management API.

        Args:
            *args: Positional arguments for `KombuTransport.get_manager`.
            **kwargs: Keyword arguments for `KombuTransport.get_manager`.

        Returns:
            The management client.
        """
        return self.transport.get_manager(*args, **kwargs)

    # -- retried calls

    def ensure(  # noqa: PLR0913 -- Kombu's signature
        self,
        obj: Any,
        fun: Callable[..., Any],
        errback: Callable[[BaseException, float], object] | None = None,
        max_retries: int | None = None,
        interval_start: float = ONE_SECOND,
        interval_step: float = ONE_SECOND,
        interval_max: float = ONE_SECOND,
        on_revive: Callable[[Channel], object] | None = None,
        retry_errors: tuple[type[BaseException], ...] | None = None,
        jitter: float = NO_JITTER,
        timeout: float | None = None,
    ) -> Callable[..., Any]:
        """Wrap a function so that it is retried after recoverable connection and channel errors.

        When the retries are exhausted, the wrapper raises `OperationalError`, or the original error
        if it is in `retry_errors`. Other errors are raised immediately.

        The policy also applies if `fun` opens the connection for the first time. Without
        `max_retries` and `timeout`, that first connection is attempted for only `connect_timeout`
        seconds.

        Args:
            obj: An object whose `revive(channel)` method is called before each retry, such as a
                `Producer`. It receives the default channel, or its own channel if that is in
                confirm or transaction mode.
            fun: The function to call.
            errback: Called with `(error, seconds)` after each failure that will be retried.
            max_retries: The maximum number of retries. `None` means no limit.
            interval_start: The first delay, in seconds.
            interval_step: The amount added to each further delay, in seconds.
            interval_max: The maximum delay, in seconds.
            on_revive: Called with the same channel as `obj.revive`.
            retry_errors: Additional exception classes to retry.
            jitter: The fraction of each delay that is randomized, from 0 to 1.
            timeout: The time limit for all attempts together, in seconds.

        Returns:
            A function that takes the same arguments as `fun` and returns its result.

        Raises:
            ValueError: A limit or interval is negative or not a number.
        """
        policy = RetryPolicy(
            max_retries, interval_start, interval_step, interval_max, timeout, errback, on_revive,
            retry_errors or (), jitter,
        )  # fmt: skip

        def ensured(*args: Any, **kwargs: Any) -> Any:
            return call_by_policy(self._engine, obj, partial(fun, *args, **kwargs), policy)

        ensured.__name__ = f"{getattr(fun, '__name__', 'call')}(ensured)"
        ensured.__doc__ = fun.__doc__
        return ensured

    def autoretry(
        self, fun: Callable[..., Any], channel: Channel | None = None, **ensure_options: Any
    ) -> Callable[..., tuple[Any, Channel]]:
        """Wrap a function that takes a `channel` argument so that it is retried, as by `ensure`.

        Args:
            fun: Called as `fun(*args, channel=…, **kwargs)`.
            channel: The channel for the first attempt. Defaults to the default channel.
            **ensure_options: Retry settings for `ensure`.

        Returns:
            A function that returns `(result, channel)`, with the channel of the successful attempt.
        """

        def revive(new: Channel) -> None:
            nonlocal channel
            channel = new

        def call(*args: Any, **kwargs: Any) -> tuple[Any, Channel]:
            nonlocal channel
            channel = channel or self.default_channel
            return fun(*args, channel=channel, **kwargs), channel

        call.__name__, call.__doc__ = getattr(fun, "__name__", "call"), fun.__doc__
        return self.ensure(SimpleNamespace(revive=revive), call, **ensure_options)

    def revive(self, new_channel: Channel) -> None:
        """Replace the default channel and close the previous one.

        Args:
            new_channel: The new default channel.
        """
        old, self._default_channel = self._default_channel, new_channel
        if old is not None and old is not new_channel:
            self.maybe_close_channel(old)

    def maybe_close_channel(self, channel: Channel) -> None:
        """Close a channel, ignoring connection and channel errors.

        Args:
            channel: The channel to close.
        """
        try:
            channel.close()
        except (*self.connection_errors, *self.channel_errors) as error:
            reraise_interrupt()
            if reports_earlier(error):
                log_unreported("while closing a channel", error)

    # -- closing

    def collect(self, socket_timeout: float | None = None) -> None:
        """Drop the transport connection, ignoring errors, but keep the state needed to recover.

        Use this for a connection that was lost or inherited from a parent process. Unlike after
        `close`, channels are restored at the next connect.

        Args:
            socket_timeout: Ignored.
        """
        self._engine.drop()

    @uninterruptible_if_embedded
    def _close(self) -> None:
        """Close the connection, even a pooled one, and discard the state needed to recover."""
        with self._engine.lifecycle.lock_for_closing():
            self._finish_and_close()

    def _finish_and_close(self) -> None:
        try:
            self._engine.finish_publishes()
            if self.buffer is not None:
                self.buffer._finish()
        finally:
            self._was_closed = True
            transport = self._engine.end_lifecycle()
            self._default_channel = None
            self.declared_entities.clear()
            try:
                self._engine.close_transport(
                    transport
                )  # first, to wake a publisher that has the lock
            finally:
                if self.buffer is not None:
                    self.buffer.close()
        if self.buffer is not None:
            self.buffer._raise_loss()

    def clone(self, **kwargs: Any) -> Self:
        """Create a new, unconnected connection with the same class and settings.

        As in Kombu, the constructor is called again, with the keyword arguments from `settings`. A
        subclass with arguments of its own adds them there.

        Args:
            **kwargs: Constructor arguments to override.

        Returns:
            The new connection.
        """
        settings = {**self.settings(), **kwargs}
        if "hostname" in kwargs:
            return type(self)(**settings)
        base = {name: value for name, value in self._overridden().items() if name not in kwargs}
        return cast("Self", _unpickled(settings, base, self.parameters.query, type(self)))

    @uninterruptible_if_embedded
    def release(self) -> None:
        """Return the connection to its pool, or close it if it has no pool."""
        handled, self._handled, pool = self._handled, None, self._pool
        close_without_masking(self._close if pool is None else partial(pool.release, self), handled)

    def close(self) -> None:
        """Close the connection, or return it to its pool if it has one. Equivalent to `release`.

        Any thread or signal handler may call this. Calls that are waiting, reconnecting or retrying
        then raise `RecoverableConnectionError`. A later call that needs a channel connects again.

        With `confirm_window`, this first waits until no confirm has arrived for 10 seconds, and
        raises if a message has failed. If another exception is propagating, it logs the error.

        With the transport option `buffer`, it waits up to `connect_timeout` for confirms.
        A broker that is frozen or is blocking the connection delays it by up to 5 seconds more.
        """
        self.release()

    def discard(self) -> None:
        """Close a pooled connection and remove it from its pool, because it may be broken.

        This has no effect on a connection without a pool.
        """
        if self._pool is not None:
            close_without_masking(partial(self._pool.replace, self), self._handled)

    @hands_over_if_embedded
    def __enter__(self) -> Self:
        self._handled = sys.exception()
        return self

    @uninterruptible_if_embedded
    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        """Release the connection. After an exception, a pooled connection is discarded."""
        if exc_type is not None:
            self.discard()
        self.release()

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, (self.settings(), self._overridden(), self.parameters.query, type(self))

    def __repr__(self) -> str:
        return f"<Connection: {self.as_uri()} at {id(self):#x}>"


BrokerConnection = Connection


def _scheme(url: str | None) -> str | None:
    """Return a URL's scheme, or `None` for a bare host name."""
    return url.strip().partition("://")[0].lower() if url is not None and is_url(url) else None


def _unpickled(
    settings: dict[str, Any],
    base: dict[str, Any] | None = None,
    query: str = "",
    kind: type[Connection] = Connection,
) -> Connection:
    """Create a copy of a connection.

    `settings` and `query` describe the current URL. `base` has the values that this URL overrides,
    which still apply to the alternates.
    """
    if isinstance(host := settings["hostname"], str) and ";" in host:  # it is still a single host
        settings = {**settings, "hostname": [host]}
    connection = kind.__new__(kind)
    connection._copied_query = query
    try:
        kind.__init__(connection, **settings)
    except TypeError as error:
        error.add_note(
            f"A copy of a connection is created with {kind.__name__}(**connection.settings()), "
            "which passes the URL as `hostname`. Override `settings` to add other arguments."
        )
        raise
    connection._base = replace(connection._base, **base or {})
    connection.parameters = connection._first = replace(
        connection.parameters, **{name: settings[name] for name in base or ()}
    )
    return connection


def is_connection(obj: object) -> bool:
    """Return whether an object is a `Connection`, as opposed to a channel."""
    return isinstance(obj, Connection)


class ConnectionPool(Resource[Connection]):
    """A pool of connections cloned from a template connection.

    Return a connection with its `release` method or by leaving its `with` block. Any remaining
    consumers are then cancelled and their prefetched messages requeued. If the `with` block raises,
    the connection is closed instead of reused, because it may be broken.
    """

    LimitExceeded = ConnectionLimitExceeded

    def __init__(self, connection: Connection, limit: int | None = None) -> None:
        super().__init__(limit)
        self.connection = connection

    @property
    def _is_embedded(self) -> bool:
        return self.connection._is_embedded

    def new(self) -> Connection:
        """Create a connection for the pool. It connects on first use."""
        connection = self.connection.clone()
        connection._pool = self
        return connection

    def prepare(self, resource: Connection) -> Connection:
        """Check whether the connection was lost while idle, so that it reconnects on first use."""
        resource._engine.notice_loss()
        resource._handled = sys.exception()
        return resource

    def release(self, resource: Connection) -> None:
        """Wait for the connection's confirms, cancel its consumers and return it to the pool."""
        _end_use(self, resource, resource._engine.finish_publishes, resource._open_channels())
        super().release(resource)

    def close_resource(self, resource: Connection) -> None:
        """Close the connection, which also ends any retries that are using it."""
        resource._close()

    @contextmanager
    def acquire_channel(self, block: bool = False) -> Iterator[tuple[Connection, Channel]]:
        """Acquire a connection and yield it with its default channel, as a context manager."""
        with self.acquire(block=block) as connection:
            yield connection, connection.default_channel


class ChannelPool(Resource[Channel]):
    """A pool of channels on one connection.

    Return a channel with its `release` method. Any remaining consumers are then cancelled and their
    prefetched messages requeued. A channel that has been closed is replaced the next time it would
    be acquired.
    """

    LimitExceeded = ChannelLimitExceeded

    def __init__(self, connection: Connection, limit: int | None = None) -> None:
        super().__init__(limit)
        self.connection = connection

    @property
    def _is_embedded(self) -> bool:
        return self.connection._is_embedded

    def new(self) -> Channel:
        """Open a channel for the pool."""
        channel = self.connection.channel()
        channel._pool = self
        return channel

    def prepare(self, resource: Channel) -> Channel:
        """Return the channel, or a new one if it is closed."""
        return self.new() if resource.closed else resource

    def release(self, resource: Channel) -> None:
        """Wait for the channel's confirms, cancel its consumers and return it to the pool."""
        _end_use(self, resource, resource._publisher.finish, [resource])
        super().release(resource)


def _end_use[T](
    pool: Resource[T], resource: T, finish_publishes: Callable[[], None], channels: list[Channel]
) -> None:
    """Leave nothing to a resource's next user. On failure, close it and free its pool slot."""
    if resource in pool._used:
        try:
            finish_publishes()
            for channel in channels:
                channel._stop_consumers()
        except BaseException:
            pool.replace(resource)
            raise
