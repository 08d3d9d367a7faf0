"""Connections that are opened again from scratch whenever they end.

The option `recover` is not used here. It would complete the retry of a message after a reconnect,
although the broker redelivers the original, and each outage would then multiply failing messages.
"""

from __future__ import annotations

import asyncio
import time
from asyncio import FIRST_COMPLETED
from collections.abc import Awaitable, Callable, Mapping
from functools import cached_property, partial
from math import inf
from typing import Any

from ...aio.async_connection import Connection, PendingConnection
from ...aio.connecting import prepare_connection
from ...exceptions import LeaseLost
from ...lifecycle.reconnect import MIN_ATTEMPT_TIMEOUT, Connector, reconnect
from ...settings.entry_points import WORKER
from ...settings.parameters import Parameters
from ...settings.records import Errback
from ...settings.sqs_arguments import DELAY_HEADER
from ...transport.steps import TRANSPORT_ERRORS
from ..common import logger
from ..dialects import Dialect, dialect_for
from ..dialects.rabbitmq import Step
from ..messages.outgoing import JobMessage, OutgoingJob
from .destination import Url, new_outage
from .pool import ChannelPool

MIN_PROBE_TIMEOUT = 1.0


class Session:
    """One connection with its channel pool and dialect. A consumer has a second one to publish."""

    def __init__(self, pool: ChannelPool, last_outage: float = 0) -> None:
        self.pool, self.connection, self.shell = pool, pool.connection, pool.shell
        self.dialect = dialect_for(pool, pool.shell, pool.urls)
        self.accept = self.connection._accept
        self.last_outage = last_outage
        """The Unix time of the latest outage or connection reset, which is no job's fault."""
        self.connection._on_lease_lost = _log_lost_lease
        self.opened = asyncio.get_running_loop().time()
        self._stalls: StallWatch | None = None
        """Set once the connection carries acks, which a blocked publish must not hold up."""
        self._publisher: ChannelPool | None = None
        self._opening_publisher = asyncio.Lock()
        self._delaying: tuple[ChannelPool, Dialect] | None = None
        """The publisher's own dialect, which declares the delay stages."""

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking this session's publishes, if it is."""
        return (self._publisher or self.pool).shell.blocked

    def on_consuming(self) -> None:
        """Prepare the connection for consumers."""
        self._stalls = self._stalls or StallWatch(self.dialect.tolerated_stall)
        self.dialect.on_consuming()

    @cached_property
    def was_outage(self) -> bool:
        """Whether the connection, which has just been lost, ended through no fault of a job.

        A job can end a connection only by freezing the process, as when it holds the GIL.
        """
        return self.dialect.was_shut_down() or not (self._stalls and self._stalls.has_stalled())

    async def publisher(self) -> ChannelPool:
        """Return the pool to publish on.

        During a resource alarm, a broker stops reading from a socket after its first publish. A
        consumer therefore publishes on a second connection, so that its acks can end the alarm.
        """
        if self._stalls is None:
            return self.pool
        async with self._opening_publisher:
            is_open = self._publisher is not None and self._publisher.connection.connected
            if self.connection.connected and not is_open:
                self._publisher = await self._open_publisher()
        if self._publisher is None or not self.connection.connected:
            await self.close()
            return self.pool
        return self._publisher

    async def _open_publisher(self) -> ChannelPool:
        if not self.shell.uses_socket:
            # Blocked publishes must not use up the channels for declarations.
            return ChannelPool(self.connection)
        second = None
        try:
            # Another failover URL may lead to a broker that does not have the same queues.
            second = ChannelPool(await self.connection._open_another())
            self._publisher = second  # `close` must find it if this task is cancelled
            async with second.channel():
                return second
        except TRANSPORT_ERRORS as error:  # such as a limit on connections or channels
            logger.warning("cannot open a second connection for publishing: %s", error)
            if second is not None:
                await second.close()
            return self.pool

    async def close(self) -> None:
        """Close the connections. If this is cancelled, stop waiting for the broker."""
        if self._stalls is not None:
            self._stalls.close()
        pools = {each.connection: each for each in (self.pool, self._publisher) if each}
        await asyncio.gather(*(each.close() for each in pools.values()))

    async def send(self, queue: str, body: Any, **options: Any) -> None:
        """Publish to a queue as `ChannelPool.send` does, without holding up acks."""
        await (await self.publisher()).send(queue, body, **options)

    async def send_later(self, outgoing: OutgoingJob, message: JobMessage, declare: Step) -> None:
        """Publish a message with an exact delay, without holding up acks."""
        pool, queue = await self.publisher(), outgoing.queue
        if self._delaying is None or self._delaying[0] is not pool:
            self._delaying = pool, dialect_for(pool, pool.shell, pool.urls)
        dialect = self._delaying[1]
        exact = {} if dialect.has_delay_queues else {DELAY_HEADER: outgoing.delay / 1000}
        delayed = partial(dialect.send_delayed, outgoing, [message], declare, exact)
        publish = delayed if outgoing.delay else partial(pool.send_batch, queue, [message])
        await dialect.publish_or_declare(queue, publish, declare)


def _log_lost_lease(error: LeaseLost) -> None:
    logger.warning("a lease expired before its job ended, so the job runs again: %s", str(error))


class StallWatch:
    """Detects a job that has frozen the event loop, for example by holding the GIL.

    Its timer records when it runs late enough to have missed a heartbeat or lease renewal.
    """

    def __init__(self, tolerated: float) -> None:
        self._loop, self._tolerated = asyncio.get_running_loop(), tolerated
        self._due, self._last_stall = inf, -inf
        self._timer: asyncio.TimerHandle | None = None
        if tolerated:
            self._tick()

    def has_stalled(self) -> bool:
        """Return whether a stall is recent enough to explain a lost connection."""
        now = self._loop.time()
        if now - self._due > self._tolerated / 2:
            self._last_stall = now
        return now - self._last_stall < 3 * self._tolerated

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _tick(self) -> None:
        self.has_stalled()
        self._due = self._loop.time() + self._tolerated / 4
        self._timer = self._loop.call_at(self._due, self._tick)


class Sessions:
    """The source of the current session. Creating it validates the URL, but does not connect."""

    def __init__(self, url: Url, options: Mapping[str, Any]) -> None:
        self._connect = prepare_connection(url, WORKER, **options)
        self.first_url = self._connect.urls[0]
        self.schemes = [url.transport for url in self._connect.urls]
        self._failover = Failover(self._connect)
        self._last_outage = 0.0
        self._current: Session | None = None
        self._lock = asyncio.Lock()
        self._probe: asyncio.Task[None] | None = None

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking the current session's publishes, if it is."""
        current = self._current
        return current.blocked if current and current.connection.connected else None

    def current_url(self) -> Parameters:
        """Return the URL of the latest session, or the first URL if there is none."""
        return self.first_url if self._current is None else self._current.pool.urls[0]

    @property
    def is_locked_by_caller(self) -> bool:
        """Whether the session cannot close before the calling thread has returned.

        That is so in a signal handler that has interrupted a call to the same in-process broker.
        """
        return self._current is not None and self._current.shell.is_locked_by_caller

    def on_timeout(self, seconds: float) -> None:
        """Check in the background whether the server has gone silent, if there is another URL."""
        is_probing = self._probe is not None and not self._probe.done()
        if self._current and len(self._connect.urls) > 1 and not (is_probing or self.blocked):
            limit = max(seconds / 3, MIN_PROBE_TIMEOUT)  # the next operation can still fail over
            self._probe = asyncio.create_task(self._current.pool.drop_if_silent(limit))

    async def open_session(self) -> Session | None:
        """Return the current session if it is open, without connecting."""
        if (current := self._current) is None:
            return None
        if current.shell.is_synchronous:
            await asyncio.sleep(0)  # a series of in-process operations would never yield
        return current if current.connection.connected and not self._lock.locked() else None

    async def retry(
        self,
        attempt: Callable[[Session], Awaitable[None]],
        errors: tuple[type[Exception], ...],
        errback: Errback,
        seconds: float | None = None,
        first_error: Exception | None = None,
    ) -> None:
        """Run an operation in the current session, and again after each of the given errors.

        `seconds` is the timeout that the caller enforces, within which all URLs should be tried.
        `first_error` is the result of the first attempt, if the caller has already made it.
        """
        earlier = [] if first_error is None else [first_error]

        async def connect_and_attempt(limit: float | None) -> None:
            if earlier:
                raise earlier.pop()
            await attempt(await self._open(limit, seconds))

        now = asyncio.get_running_loop().time
        # `aio.connect` fails over by itself, and stopping cancels this task.
        connector = Connector(connect_and_attempt, errors, lambda: None, asyncio.sleep, now)
        await reconnect(connector, new_outage(self._connect.settings, now(), errback))

    async def before_reconnect(self) -> None:
        """Pause once after a consumer was lost, if the dialect requires it."""
        if self._current is not None:
            await self._current.dialect.before_reconnect()

    async def _open(self, limit: float | None, seconds: float | None) -> Session:
        """Return the open session, or make one attempt of `limit` seconds to open a new one."""
        await asyncio.sleep(0)  # in-process attempts with a delay of 0 would never yield
        # The margin lets the transport's own error, which names the URL, come first.
        timeout = asyncio.timeout(limit and limit + MIN_ATTEMPT_TIMEOUT)
        try:
            async with timeout, self._lock:
                if self._current is None or not self._current.connection.connected:
                    self._current = await self._reconnect(seconds)
                return self._current
        except TimeoutError:
            if not timeout.expired():
                raise
            raise TimeoutError("could not connect within connect_retries_timeout") from None

    async def _reconnect(self, seconds: float | None) -> Session:
        lost = self._current
        if lost and lost.was_outage:
            self._last_outage = time.time()
        await self._close_current()
        try:
            return Session(await self._failover.connect(seconds), self._last_outage)
        except TRANSPORT_ERRORS:
            if lost:
                self._last_outage = time.time()
            raise

    async def close(self) -> None:
        """Close the current connection, which requeues its unacked messages."""
        try:
            await self._close_current()
        finally:
            await self._failover.close()

    async def _close_current(self) -> None:
        try:
            if self._current is not None:
                await self._current.close()
        finally:
            if self._probe is not None:
                self._probe.cancel()


class Failover:
    """Opens a client's connections, one at a time.

    A round of attempts outlives a caller that is cancelled, and the next caller continues it.
    Otherwise callers with a short deadline would never get past a frozen server.
    """

    def __init__(self, pending: PendingConnection) -> None:
        self._pending = pending
        self._attempts: list[asyncio.Task[Connection]] = []
        self._round_start = 0.0
        self._first = 0
        """The index of the URL with which the current round has started."""
        self._previous: ChannelPool | None = None
        """The result of the previous round."""

    async def connect(self, seconds: float | None) -> ChannelPool:
        """Try the URLs in order, and start at the next one when one has used its share of time.

        The earlier attempt continues, because its server may only be slow.
        """
        if len(self._pending.urls) == 1:
            return ChannelPool(await self._pending)
        total = inf if seconds is None else seconds
        if self._attempts and self._is_round_stale(total):
            await self.close()
        if not self._attempts:
            self._round_start, self._first = _now(), self._first_url()
            self._start_attempt()
        attempts = self._attempts
        while not (done := [each for each in attempts if each.done()]):
            timeout = self._time_to_next_attempt(total)
            ended, _ = await asyncio.wait(attempts, timeout=timeout, return_when=FIRST_COMPLETED)
            if not ended:
                self._start_attempt()
        chosen = next(filter(_has_connected, done), done[0])
        self._attempts = [chosen]  # for the next caller, if this one is cancelled now
        await _abandon([each for each in attempts if each is not chosen])
        self._attempts = []
        self._previous = ChannelPool(chosen.result())
        return self._previous

    def _is_round_stale(self, total: float) -> bool:
        """Return whether an earlier caller's round has failed, or has used up `total` seconds."""
        if any(map(_has_connected, self._attempts)):
            return False
        return _now() - self._round_start >= total or any(each.done() for each in self._attempts)

    def _time_to_next_attempt(self, total: float) -> float | None:
        """Return the seconds until an attempt starts at the next URL, or `None` for never."""
        urls, started = self._pending.urls, len(self._attempts)
        share, limit = total / len(urls), urls[0].connect_timeout or inf
        if started == len(urls) or limit <= share:  # one attempt also tries all URLs in turn
            return None
        return self._round_start + started * share - _now()

    def _first_url(self) -> int:
        """Return the index at which a new round starts: 0, or just after a silent server."""
        lost, self._previous = self._previous, None
        if lost is None or not lost.shell.went_silent:
            return 0
        return self._pending.urls.index(lost.urls[0]) + 1

    def _start_attempt(self) -> None:
        first_url = self._first + len(self._attempts)
        self._attempts.append(asyncio.create_task(self._pending.connect(first_url)))

    async def close(self) -> None:
        """End the current round of attempts."""
        attempts, self._attempts = self._attempts, []
        await _abandon(attempts)


async def _abandon(attempts: list[asyncio.Task[Connection]]) -> None:
    for attempt in [each for each in attempts if not each.cancel() and _has_connected(each)]:
        await ChannelPool(attempt.result()).close()


def _now() -> float:
    return asyncio.get_running_loop().time()


def _has_connected(attempt: asyncio.Task[Connection]) -> bool:
    return attempt.done() and not attempt.cancelled() and attempt.exception() is None
