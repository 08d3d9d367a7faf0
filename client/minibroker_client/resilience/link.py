"""Opens a transport's connection when it is needed, and again after a loss, at the same URL or
another one (failover). Its channels and unconfirmed publishes go on there.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import chain, count, cycle
from typing import Any, Self
from weakref import WeakSet

from minibroker.common import forks
from minibroker.common.real_time import monotonic
from minibroker.common.urls import is_url

from ..channel import Channel
from ..exceptions import MiniBrokerClientError, OperationalError, RecoverableConnectionError
from ..settings.options import checked_options
from ..settings.parameters import Parameters
from ..transport import get_transport
from ..transport.base import Capabilities, Transport
from ..transport.base import Connection as TransportConnection
from ..transport.kombu import KombuTransport
from .buffering.buffer import Buffer
from .buffering.offline import OFFLINE
from .recovery import restore, run
from .retry import RetryPolicy, retry_over_time
from .topology import Topology

logger = logging.getLogger(__name__)


def shuffled(urls: list[str]) -> Iterator[str]:
    """The URLs in a new random order on each round, for ever."""
    urls = list(urls)
    while True:
        random.shuffle(urls)
        yield from urls


FAILOVER_STRATEGIES: dict[str, Callable[[list[str]], Iterator[str]]] = {
    "round-robin": cycle,
    "shuffle": shuffled,
}


def register_failover_strategy(name: str, strategy: Callable[[list[str]], Iterator[str]]) -> None:
    """Let connections use a strategy by its name, in place of any that has that name.

    A strategy takes the list of URLs and returns an endless iterator of those to be tried.
    """
    FAILOVER_STRATEGIES[name] = strategy


SHORTEST_ATTEMPT = 0.25
"""Seconds that an attempt to connect gets at least, also when the time for all of them is over."""
FAILOVER_OPTIONS = (
    "max_retries", "interval_start", "interval_step", "interval_max", "errback", "callback",
)  # fmt: skip


class _RetryScope(threading.local):
    """How the current call of this thread may connect, see `Link.retrying`."""

    policy: RetryPolicy | None = None
    end: float | None = None
    """When its time is over, on the clock `monotonic`."""


class Link:
    """The lazy connection below a `Connection`, with its channels. One thread at a time.

    `recovery` restores them after a loss; `buffering` keeps what is published meanwhile.
    """

    buffer: Buffer | None = None
    """The publishes that were not confirmed, if they are kept."""

    connection_errors = KombuTransport.connection_errors
    channel_errors = KombuTransport.channel_errors
    recoverable_connection_errors = KombuTransport.recoverable_connection_errors
    recoverable_channel_errors = KombuTransport.recoverable_channel_errors

    login_method: str | None = None
    """How to log in to AMQP, unless the transport options say it."""

    sleep: Callable[[float], object] = staticmethod(time.sleep)
    """How to wait between attempts, in seconds: for tests."""

    monotonic: Callable[[], float] = staticmethod(monotonic)
    """What time it is, in seconds: for tests."""

    transport_of: Callable[[str], Transport] = staticmethod(get_transport)
    """Which transport speaks a URL scheme."""

    def __init__(
        self,
        base: Parameters,
        url: str | None,
        alternates: Iterable[str],
        failover_strategy: str | Callable[[list[str]], Iterator[str]] | None,
        transport_options: Mapping[str, Any] | None,
    ) -> None:
        self.base = base = base.with_options(transport_options or {})
        """What a URL is completed with."""
        self.parameters = parameters = base if url is None else base.with_url(url)
        self.scheme = _scheme(url)
        """Of the URL in use, as it is written there."""
        self._first = parameters
        """What a bare host name is completed with, in `switch`."""
        self.alt = list(alternates)
        places = [parameters, *(base.with_url(each) for each in self.alt)]
        self.transport_options: dict[str, Any] = checked_options(
            transport_options, [each.transport for each in places]
        )
        self.failover_strategy = failover_strategy or "round-robin"
        self.declared_entities: set[int] = set()
        """What `maybe_declare` has declared since the connection was made."""
        self.lock = threading.RLock()
        """Held while connecting: several threads may find at once that it is needed."""
        self._scope = _RetryScope()
        forks.on_fork(self)
        self._transport: Transport = self.transport_of(parameters.transport)
        self._link: TransportConnection | None = None
        self._drain: Callable[[float | None], None] = self._connect_and_drain
        self.cycle = self._failover_order(places) if self.alt else None
        options = self.transport_options
        self.topology = Topology()
        """What comes back after a reconnect, besides the channels."""
        self.channels: WeakSet[Channel] = WeakSet()
        """Those that were opened and not closed from here."""
        self.confirm_window = int(options.get("confirm_window") or 0)
        """How many publishes of a channel may be unconfirmed; 0: each is waited for."""
        self.closings = 0
        """How often the application has closed it: a thread that drains must not reconnect then."""
        self.is_closed = False
        """Whether it was closed from here, and not opened since."""
        self.recovers = bool(options.get("recover"))
        """Whether `drain_events` makes a lost connection again by itself."""
        if options.get("buffer"):
            self.buffer = Buffer(self, options["buffer"])
        self._default_channel: Channel | None = None

    def _failover_order(self, places: list[Parameters]) -> Iterator[str]:
        strategy = self.failover_strategy
        if isinstance(strategy, str):
            if strategy not in FAILOVER_STRATEGIES:
                known = ", ".join(sorted(FAILOVER_STRATEGIES))
                raise ValueError(f"no failover strategy {strategy!r} (there is: {known})")
            strategy = FAILOVER_STRATEGIES[strategy]
        for place in places:
            self.transport_of(place.transport)  # fails now, not at the failover
        urls = strategy(self.alt)
        first = next(urls)
        in_use = self.base.with_url(first).identity() == self.parameters.identity()
        return urls if in_use else chain((first,), urls)

    @property
    def link(self) -> TransportConnection:
        """The transport's connection. `RecoverableConnectionError` without an open one."""
        if self._link is None or self._link.closed:
            raise RecoverableConnectionError("the connection is closed")
        return self._link

    @property
    def connected(self) -> bool:
        """Whether there is an open connection."""
        return self._link is not None and not self._link.closed

    @property
    def capabilities(self) -> Capabilities:
        """What the transport can do."""
        return self._transport.capabilities

    def connect(self) -> Self:
        """Connect now, unless it is connected: one attempt, for each alternate if there are any.

        Raises the transport's own error.
        """
        return self.ensure_connection(max_retries=0, reraise_as_library_errors=False)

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
    ) -> Self:
        """Connect unless connected, trying again and the alternates in turn.

        A connection that the other side has closed counts as none.

        After each failure `errback(error, seconds)` is called, and after each round of all
        alternates it waits: `interval_start` seconds, then `interval_step` more each time up to
        `interval_max`; `callback` is called every second. `max_retries` (None: no limit) and
        `timeout` seconds in all end it with `OperationalError`, or the transport's own error, but
        not before each alternate had its turn. One attempt takes `connect_timeout` at most.
        """
        self.notice_loss()
        if self.connected:
            return self
        if self._scope.end is not None:
            left = max(SHORTEST_ATTEMPT, self._scope.end - self.monotonic())
            timeout = min(timeout, left) if timeout else left
        hosts = max(1, len(self.alt))
        end = self.monotonic() + timeout if timeout else None
        attempts = count()

        def attempt() -> None:
            waiting = hosts - next(attempts) % hosts  # hosts that are left in this round
            with self.lock:  # not held during the waits: others may publish into a buffer then
                if not self.connected:
                    most = None if end is None else (end - self.monotonic()) / waiting
                    self._open(None if most is None else max(SHORTEST_ATTEMPT, most))

        def failed(error: BaseException, intervals: Iterator[float], retries: int) -> float:
            whole_round = not (retries + 1) % hosts
            interval = next(intervals) if whole_round else 0.0
            try:
                if errback is not None:
                    errback(error, interval)
            finally:
                self.maybe_switch_next()
            return interval

        if max_retries is not None:
            max_retries = max(max_retries, hosts - 1)
        policy = self._scope.policy
        jitter = self.transport_options.get("jitter", 0) if policy is None else policy.jitter
        errors = self.recoverable_connection_errors
        times = (interval_start, interval_step, interval_max)
        try:
            retry_over_time(
                attempt, errors, (), {}, failed, max_retries, *times, callback, timeout,
                jitter=jitter, sleep=self.sleep, monotonic=self.monotonic,
            )  # fmt: skip
        except errors as error:
            if reraise_as_library_errors:
                raise OperationalError(str(error)) from error
            raise
        return self

    def retrying(
        self, call: Callable[[], Any], policy: RetryPolicy | None, timeout: float | None
    ) -> Any:
        """Make a call; if it needs a connection, that is made as its caller wants to retry.

        With a policy its retries and waits count instead of those of the transport options, and all
        connecting ends after `timeout` seconds.
        """
        before = self._scope.policy, self._scope.end
        self._scope.policy = policy or self._scope.policy
        if timeout is not None:
            end = self.monotonic() + timeout
            self._scope.end = end if self._scope.end is None else min(end, self._scope.end)
        try:
            return call()
        finally:
            self._scope.policy, self._scope.end = before

    def time_left(self) -> float | None:
        """Seconds that are left of the `timeout` of `retrying`; None without one."""
        return None if self._scope.end is None else max(0.0, self._scope.end - self.monotonic())

    def reconnect_once(self) -> None:
        """Try to connect, once; after a failure it is the next alternate's turn."""
        self._drop()
        try:
            self._open()
        except self.recoverable_connection_errors:
            self.maybe_switch_next()
            raise

    def _open(self, most: float | None = None) -> None:
        """Connect, within so many seconds if they are less than `connect_timeout`."""
        lost = self._lost_channels()
        self.declared_entities.clear()
        options = self.transport_options
        if self.login_method is not None:
            options = {"login_method": self.login_method, **options}
        address = self.parameters.address(options)
        if most is not None and (address.connect_timeout is None or most < address.connect_timeout):
            address = replace(address, connect_timeout=most)
        self._link = link = self._transport.connect(address)
        self._drain = link.drain
        self.is_closed = False
        try:
            if lost or self.buffer is not None:
                run(restore(self.topology, link, lost))
            if self.buffer is not None:
                self.buffer.connected()
        except BaseException:
            self._drop()
            raise
        if self._default_channel not in lost:
            self._default_channel = None

    def _retry_options(self) -> dict[str, Any]:
        """What the transport options say of how often to try to connect."""
        given = self.transport_options
        return {name: given[name] for name in FAILOVER_OPTIONS if name in given}

    def _failover_options(self) -> dict[str, Any]:
        """How to connect for a call that needs the connection: see `default_channel`."""
        options = self._retry_options()
        policy = self._scope.policy
        if policy is not None:
            errback = policy.errback or options.get("errback")
            options |= {
                "errback": errback, "max_retries": policy.max_retries,
                "interval_start": policy.interval_start, "interval_step": policy.interval_step,
                "interval_max": policy.interval_max,
            }  # fmt: skip
        timeout = self.transport_options.get("connect_retries_timeout")
        if timeout is None and options.get("max_retries") is None and self._scope.end is None:
            each = self.parameters.connect_timeout
            timeout = each and each * max(1, len(self.alt))
        return {**options, "timeout": timeout}

    def drain_events(self, timeout: float | None = None) -> None:
        """Wait for one event, up to `timeout` seconds (None: for ever), and deal with it.

        A delivery goes to its consumer's callbacks. `TimeoutError` (Python's `socket.timeout` is
        the same) when nothing came. A lost connection is raised, or with the transport option
        `recover` made again, within the timeout, as the options for connecting say.
        """
        if not self.recovers:
            self._drain(timeout)
            return
        closings = self.closings
        try:
            self._drain(timeout)
        except TimeoutError:
            raise
        except self.recoverable_connection_errors as error:
            if self.closings != closings:
                raise
            self._recover_and_drain(error, timeout)

    def _recover_and_drain(self, lost: BaseException, timeout: float | None) -> None:
        end = None if timeout is None else monotonic() + timeout
        while True:
            logger.warning("the connection was lost, making it again: %s", lost)
            self.collect()
            left = None if end is None else max(0.001, end - monotonic())
            try:
                self.ensure_connection(**self._retry_options(), timeout=left)
                self._drain(left)
                return
            except TimeoutError:
                raise
            except OperationalError as error:
                if end is None:  # it was tried as often as was asked for
                    raise
                lost = error
            except self.recoverable_connection_errors as error:
                lost = error
            if end is not None and monotonic() >= end:
                raise TimeoutError(f"the broker was away for {timeout} seconds") from lost

    def _connect_and_drain(self, timeout: float | None) -> None:
        self.connect()
        self._drain(timeout)

    # -- channels

    def channel(self) -> Channel:
        """Open a new channel, connecting if need be."""
        self.connect()
        return self._new_channel()

    def _new_channel(self, offline: bool = False) -> Channel:
        connection: Any = self  # every link is a `Connection`
        if offline:
            return Channel(connection, OFFLINE)
        return Channel(connection, self.link, bool(self.transport_options.get("confirm_publish")))

    @property
    def default_channel(self) -> Channel:
        """The channel that stands for the connection where one is needed.

        Opened on first use, and anew when it or the connection was closed. Connecting is retried as
        `transport_options` say (Kombu's names: `max_retries`, `interval_start` …), or as the call
        says that needs it (see `ensure`), for at most `connect_retries_timeout` seconds. Without
        that and `max_retries` it ends after `connect_timeout`.
        """
        channel = self._default_channel
        if channel is not None and (channel.ended or not channel.closed) and self.connected:
            return channel
        if not self.connected:
            if self.buffer is not None and not self.buffer.try_to_send(passing=True):
                with self.lock:
                    return self._offline_channel()
            self.ensure_connection(**self._failover_options())
        with self.lock:
            channel = self._default_channel
            if channel is None or (channel.closed and not channel.ended):
                channel = self._default_channel = self._new_channel()
            return channel

    def _offline_channel(self) -> Channel:
        """The default channel while the broker is away and publishes are kept."""
        for channel in self._lost_channels():
            channel.attach(OFFLINE)
        if self._default_channel is None or self._default_channel.closed:
            self._default_channel = self._new_channel(offline=True)
        return self._default_channel

    def open_channels(self) -> list[Channel]:
        """A copy of `channels`, which other threads may change meanwhile."""
        while True:
            with suppress(RuntimeError):  # one came or went while they were listed
                return list(self.channels)

    def _lost_channels(self) -> list[Channel]:
        """The channels that ended with their connection, in the order of their numbers."""
        lost = [each for each in self.open_channels() if each.ended or each.current.lost]
        return sorted(lost, key=lambda channel: channel.channel_id)

    def go_on_with_next_event(self) -> None:
        """An error has closed a channel with consumers: the next `drain_events` reopens it."""
        self._drain = self._go_on_and_drain

    def _go_on_and_drain(self, timeout: float | None) -> None:
        self._drain = self.link.drain
        try:
            for channel in self.open_channels():
                if channel.ended and channel.consumers:
                    channel.go_on()
        except BaseException:  # with the next event, then
            self.go_on_with_next_event()
            raise
        self._drain(timeout)

    def consumes_from(self, queue: str) -> bool:
        """Whether any of its channels consumes from the queue."""
        return any(
            started.queue == queue
            for channel in self.open_channels()
            for started in list(channel.consumers.values())
        )

    def wait_for_confirms(self, timeout: float | None = None) -> None:
        """Wait until all that was published is confirmed: see `confirm_window` and `buffer`.

        With a buffer it connects anew as often as it takes. `TimeoutError` after `timeout` seconds,
        `MessageNacked` when the broker refused a message.
        """
        if self.buffer is not None:
            self.buffer.flush(timeout)
            return
        for channel in self.open_channels():
            if channel.confirming and not channel.closed:
                channel.wait_for_confirms(0, timeout)

    def heartbeat_check(self, rate: int = 2) -> None:
        """Send and check heartbeats; call it about every second if `heartbeat` is set."""
        if self._link is not None:
            self._link.heartbeat_check()

    def notice_loss(self) -> None:
        """Find out whether the connection was lost: then it is made anew when it is needed."""
        if self._link is not None:
            with suppress(*self.connection_errors):
                self._link.heartbeat_check()

    def maybe_switch_next(self) -> None:
        """Turn to the next alternate, if there are any. Does not connect."""
        if self.cycle is not None:
            self.switch(next(self.cycle))

    def switch(self, conn_str: str) -> None:
        """Turn to another URL or host name. Does not connect; the channels go on there."""
        known = self.base if is_url(conn_str) else self._first
        parameters = known.with_url(conn_str)
        transport = self.transport_of(parameters.transport)  # an error changes nothing
        self._drop()
        self.parameters, self._transport = parameters, transport
        self.scheme = _scheme(conn_str) or self.scheme

    def _drop(self) -> None:
        """Close the connection; it is made again with its channels."""
        self.declared_entities.clear()
        self._drain = self._connect_and_drain
        if self._link is not None:
            link, self._link = self._link, None
            with suppress(*self.connection_errors):  # it was lost before
                link.close()

    def collect(self, socket_timeout: float | None = None) -> None:
        """Drop the connection without asking the other side: it is lost, or that of a parent.

        When it is made again, its channels come back.
        """
        self._drop()

    def forked(self, parent: int) -> None:
        """In a forked child a thread that is not there may hold the lock, and what is kept is the
        parent's to send.
        """
        forks.on_fork(self)  # of the child's own forks
        self.lock = threading.RLock()
        if self.buffer is not None:
            self.buffer.forked()

    def _close(self) -> None:
        """Close the connection if it is open, also that of a pool. Nothing of it comes back."""
        self.closings += 1
        self.is_closed = True
        self.close_buffer()
        self._drop()
        self._default_channel = None
        self.channels.clear()
        self.topology = Topology()

    def close_buffer(self) -> None:
        """Wait for what is not confirmed, as long as `connect_timeout`, and let go of the rest."""
        buffer = self.buffer
        if buffer is None:
            return
        if self.connected:
            try:
                buffer.flush(self.parameters.connect_timeout)
            except (MiniBrokerClientError, OSError) as error:
                logger.warning("not everything that was published is confirmed: %s", error)
        buffer.close()


def _scheme(url: str | None) -> str | None:
    """What stands before the slashes, None without any."""
    return url.strip().partition("://")[0].lower() if url is not None and is_url(url) else None
