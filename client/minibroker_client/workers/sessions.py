"""Connections and consumers that are set up again from scratch whenever they end.

The option `recover` is not used here. It would complete the retry of a message after a reconnect,
although the broker redelivers the original, and each outage would then multiply failing messages.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeAlias
from uuid import uuid4

from minibroker.common.follow_ups import WORKER_TAG_PREFIX

from ..aio.async_channel import Channel
from ..aio.async_connection import Connection
from ..aio.async_message import IncomingMessage
from ..aio.connecting import prepare_connection
from ..aio.shells.local import LocalShell
from ..aio.shells.sockets import SocketShell
from ..exceptions import AccessRefused
from ..lifecycle.reconnect import MIN_ATTEMPT_TIMEOUT, Connector, Outage, reconnect
from ..lifecycle.steps import TRANSPORT_ERRORS
from ..settings.entry_points import WORKER
from ..settings.records import RetrySettings
from ..transport.base import Arguments, EmbeddedBroker

logger = logging.getLogger("minibroker_client.workers")
Url: TypeAlias = str | Sequence[str] | EmbeddedBroker
MAX_POOLED_CHANNELS = 32
DEFAULT_DELIVERY_LIMIT = 20
NACKING_BACKENDS = frozenset({"sqs", "azureservicebus", "nats"})
"""The backends that reject a message if another client has just deleted its queue."""
CLEANUP_TIMEOUT = 2.0
"""Seconds to spend on an orderly clean-up before the connection is closed regardless."""


class Session:
    """One connection, with a pool of confirm channels for publishes and declarations."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.consumes = False
        """Whether the connection carries acks, which a blocked publish must not hold up."""
        self._publisher: Session | None = None
        self._opening_publisher = asyncio.Lock()
        self._idle: list[Channel] = []
        self._limit = asyncio.Semaphore(MAX_POOLED_CHANNELS)

    @asynccontextmanager
    async def channel(self) -> AsyncIterator[Channel]:
        """Lend a channel to one task, so that a channel error cannot fail another task's call."""
        async with self._limit:
            while self._idle and self._idle[-1].closed:
                self._idle.pop()
            channel = self._idle.pop() if self._idle else await self.connection.channel()
            try:
                yield channel
            finally:
                self._idle.append(channel)

    @property
    def is_backend(self) -> bool:
        """Whether the connection leads to a backend such as Redis, and not to a broker."""
        return self.connection._shell.is_backend

    @property
    def is_data_directory(self) -> bool:
        """Whether every URL leads to an application's data directory, and not to a server.

        A test broker does not count, because it stands in for RabbitMQ with certain `plugins`.
        """
        return all(
            url.transport == "file"
            or (getattr(url.broker, "directory", None) and not hasattr(url.broker, "plugins"))
            for url in self.connection._urls
        )

    @property
    def default_delivery_limit(self) -> int | None:
        """The delivery limit of a quorum queue that was declared without one."""
        shell = self.connection._shell
        server = shell.protocol.server_properties if isinstance(shell, SocketShell) else {}
        return None if str(server.get("version")).startswith("3.") else DEFAULT_DELIVERY_LIMIT

    def store_deliveries(self) -> None:
        """Make an in-process broker record its deliveries now, because it dies with the process."""
        if isinstance(shell := self.connection._shell, LocalShell):
            shell.write_out()

    async def publisher(self) -> Session:
        """Return the session to publish on.

        During a resource alarm, a broker stops reading from a socket after its first publish. A
        consumer therefore publishes on a second connection, so that its acks can end the alarm.
        """
        if not self.consumes:
            return self
        async with self._opening_publisher:
            is_open = self._publisher is not None and self._publisher.connection.connected
            if self.connection.connected and not is_open:
                self._publisher = await self._open_publisher()
        if self._publisher is None or not self.connection.connected:
            await self.close()
            return self
        return self._publisher

    async def _open_publisher(self) -> Session:
        first = self.connection
        if not isinstance(first._shell, SocketShell):
            return Session(first)  # blocked publishes must not use up the channels for declarations
        # Another failover URL may lead to a broker that does not have the same queues.
        second = Session(Connection([first._urls[0]], first.options, False, None))
        try:
            await second.connection._attempt(None)
            self._publisher = second  # `close` must find it if this task is cancelled
            async with second.channel():
                return second
        except TRANSPORT_ERRORS as error:  # such as a limit on connections or channels
            logger.warning("cannot open a second connection for publishing: %s", error)
            if self._publisher is second:
                await second.close()
            return self

    async def close(self) -> None:
        """Close the connections. If this is cancelled, stop waiting for the broker."""
        connections = {each.connection for each in (self, self._publisher) if each is not None}
        await asyncio.gather(*map(_close, connections))

    async def raise_if_missing(self, queue: str) -> None:
        """Raise `NotFound` if a queue does not exist."""
        with suppress(AccessRefused):  # the user may only publish
            async with self.channel() as channel:
                await channel.declare_queue(queue, passive=True)

    async def detect_deleted_queue(self, queue: str) -> None:
        """Raise `NotFound` on a backend that would confirm a message for a just deleted queue."""
        is_nacking = self.connection._urls[0].transport in NACKING_BACKENDS
        if self.is_backend and not (is_nacking or self.connection._shell.has_implicit_queues):
            await self.raise_if_missing(queue)

    async def send(self, queue: str, body: Any, **options: Any) -> None:
        """Publish to a queue and await the confirm. Raises `MessageReturned` if it is missing.

        Where a Kombu program's queue would look missing, that requires `mandatory=True`.
        """
        options.setdefault("mandatory", not self.connection._shell.has_implicit_queues)
        async with (await self.publisher()).channel() as channel:
            await channel.default_exchange.publish(body, queue, **options)


async def _close(connection: Connection) -> None:
    try:
        with suppress(*TRANSPORT_ERRORS):
            await connection.close()
    except asyncio.CancelledError:
        shell = connection._shell
        if isinstance(shell, SocketShell) and shell.transport is not None:
            shell.transport.abort()
        raise


class Sessions:
    """The source of the current session. Creating it validates the URL, but does not connect."""

    def __init__(self, url: Url, options: Mapping[str, Any]) -> None:
        self._connect = prepare_connection(url, WORKER, **options)
        WORKER.check({"recover": options.get("recover")}, self._connect.settings)
        self.retry = self._connect.settings.background_retry
        self.last_outage = 0.0
        """The Unix time at which the broker was last found down, which is no job's fault."""
        self._current: Session | None = None
        self._lock = asyncio.Lock()

    async def current(self) -> Session:
        """Return the open session, or make one attempt to open a new one."""
        async with self._lock:
            if self._current is None or not self._current.connection.connected:
                await self._reconnect()
            assert self._current is not None
            return self._current

    async def _reconnect(self) -> None:
        lost = self._current
        # A lost connection alone proves nothing: a job that holds the GIL can cause it.
        if lost and "shutdown" in str(lost.connection._shell.reason):
            self.last_outage = time.time()
        await self.close()
        try:
            self._current = Session(await self._connect)
        except TRANSPORT_ERRORS:
            if lost:
                self.last_outage = time.time()
            raise

    async def close(self) -> None:
        """Close the current connection, which requeues its unacked messages."""
        if self._current is not None:
            await self._current.close()


class Untraced(partial[object]):
    """A consumer callback that tracing skips, because the message is processed elsewhere."""


@dataclass(slots=True, eq=False)
class Subscription:
    """A consumer on its own channel, which survives the loss of its connection or its queue."""

    sessions: Sessions
    description: str
    """The queue, as log messages refer to it."""
    declare: Callable[[Session], Awaitable[str]]
    """Declares the queue and returns its name."""
    on_message: Callable[[Session, IncomingMessage], object]
    prefetch: int
    arguments: Arguments = None
    on_started: Callable[[], object] = lambda: None
    supervise: Callable[[Session, Channel], Awaitable[object]] = lambda *_: asyncio.Future()
    """Runs beside the consumer. If it returns, the consumer is set up again."""
    is_worker: bool = False
    """Whether the consumer belongs to a worker, which pauses it and creates its own spans."""
    session: Session | None = None
    """The consumer's session, or `None` while there is no consumer."""
    error: BaseException | None = None
    """The reason why there is no consumer, if an attempt to start one has failed."""
    _channel: Channel | None = None
    _queue: str = ""
    _tag: str = ""
    _cancelled: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_connected(self) -> bool:
        """Whether the consumer has been set up, and its channel is open."""
        return self.session is not None and self._channel is not None and not self._channel.closed

    async def start(self, retry_on: tuple[type[Exception], ...]) -> None:
        """Connect, declare the queue and start the consumer, retrying after the given errors."""
        retry = RetrySettings(errbacks=(self._on_failed_attempt,)).over(self.sessions.retry)
        now = asyncio.get_running_loop().time
        # `aio.connect` fails over by itself, and stopping cancels this task.
        connector = Connector(self._attempt, retry_on, lambda: None, asyncio.sleep, now)
        await reconnect(connector, Outage(retry, now()))

    async def keep_alive(self) -> None:
        """Start the consumer again whenever it or its connection ends."""
        while self.session is not None and self._channel is not None:
            supervise = partial(self.supervise, self.session, self._channel)
            await first_of(self._cancelled.wait, self.session.connection.wait_closed, supervise)
            self.session = None
            logger.warning("lost the consumer of %s, restoring it", self.description)
            await self.start(TRANSPORT_ERRORS)  # a broker that is starting may reject a valid login

    async def _attempt(self, limit: float | None) -> None:
        await asyncio.sleep(0)  # in-process attempts with a delay of 0 would never yield
        await self.close()
        session = await self._connect(limit)
        session.consumes = True
        self._queue = await self.declare(session)
        self._channel = channel = await session.connection.channel(confirm=False)
        self._cancelled = asyncio.Event()
        await channel.qos(self.prefetch)
        await self.consume(session, channel)
        self.session, self.error = session, None
        self.on_started()

    async def consume(self, session: Session, channel: Channel) -> None:
        """Start receiving messages on the consumer's channel, also after `cancel`."""
        cancelled, bind = self._cancelled, Untraced if self.is_worker else partial
        self._tag = await channel.consume(
            self._queue, bind(self.on_message, session),
            tag=WORKER_TAG_PREFIX + uuid4().hex if self.is_worker else "",
            arguments=self.arguments, on_cancel=lambda _: cancelled.set(),
        )  # fmt: skip

    async def _connect(self, limit: float | None) -> Session:
        # The margin lets the transport's own error, which names the URL, come first.
        timeout = asyncio.timeout(limit and limit + MIN_ATTEMPT_TIMEOUT)
        try:
            async with timeout:
                return await self.sessions.current()
        except TimeoutError:
            if not timeout.expired():
                raise
            raise TimeoutError("could not connect within connect_retries_timeout") from None

    def _on_failed_attempt(self, error: BaseException, delay: float) -> None:
        self.error = error
        logger.warning(
            "cannot consume from %s, retrying in %.1f s: %s", self.description, delay, error
        )

    async def cancel(self) -> None:
        """Stop receiving messages. Delivered messages can still be acked."""
        tag, self._tag = self._tag, ""
        if tag and self._channel is not None and self.session is not None:
            with suppress(*TRANSPORT_ERRORS):
                await self._channel.cancel(tag)

    async def close(self) -> None:
        """Close the consumer's channel, which requeues its unacked messages."""
        channel, self._channel, self.session = self._channel, None, None
        if channel is not None:
            with suppress(*TRANSPORT_ERRORS):
                await channel.close()


async def first_of(*functions: Callable[[], Awaitable[object]]) -> None:
    """Run coroutine functions until one returns or raises, and cancel the rest."""
    tasks = [asyncio.ensure_future(function()) for function in functions]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        task.result()
