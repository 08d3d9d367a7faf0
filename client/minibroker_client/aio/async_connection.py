"""The connection of the asyncio client, which opens channels and can reconnect automatically."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from functools import cached_property, partial
from itertools import count
from typing import TYPE_CHECKING, Any, Protocol, Self, TypeVar, cast

from minibroker.common.interrupts import uninterruptible_if_embedded

from ..exceptions import ConnectionLost, LeaseLost
from ..lifecycle.reconnect import (
    TEMPORARY_ERRORS,
    Connector,
    Outage,
    reconnect,
)
from ..lifecycle.recovery import ExclusiveQueueLocked
from ..lifecycle.topology import Topology
from ..serialization import prepare_accept_content
from ..settings.parameters import MASK, Parameters
from ..settings.records import ONE_ROUND, RetrySettings, Settings
from ..settings.resolving import settings_for
from ..transport.steps import ChannelIO
from .async_channel import CONNECTION_ERRORS, Channel
from .async_lifecycle import Lifecycle
from .async_producer import Producer
from .backlog import Backlog
from .shells import AsyncShell, open_shell
from .undo import UndoTasks, was_interrupted

if TYPE_CHECKING:
    from .buffering.async_buffer import AsyncBuffer
    from .keeping import AsyncKeeper

logger = logging.getLogger(__name__)
WRONG_LOOP = (
    "this connection belongs to another event loop: open a new connection in this loop, or "
    "use asyncio.run_coroutine_threadsafe(…, connection.loop)"
)


class _Closable(Protocol):
    async def __aexit__(self, *details: object) -> None: ...


T = TypeVar("T", bound=_Closable)


class Pending(Coroutine[Any, Any, T]):
    """A connection or channel to be opened. Await it, wrap it in a task, or use `async with`."""

    _opened: T

    def __init__(self, open_: Callable[[], Coroutine[Any, Any, T]]) -> None:
        self._open = open_

    def __await__(self) -> Generator[Any, None, T]:
        return self._open().__await__()

    async def __aenter__(self) -> T:
        self._opened = await self._open()
        return self._opened

    async def __aexit__(self, *details: object) -> None:
        await self._opened.__aexit__(*details)

    @cached_property
    def _coroutine(self) -> Coroutine[Any, Any, T]:
        """The coroutine that a task drives through `send`, `throw` and `close`."""
        return self._open()

    def send(self, value: Any) -> Any:
        """Resume the coroutine."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an error in the coroutine."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Abandon the attempt to open."""
        self._coroutine.close()


class Connection:
    """An open connection that belongs to one event loop. Create one with `aio.connect`.

    Args:
        urls: The parsed broker URLs, in failover order.
        options: The transport options.
        recover: Reconnect automatically after a connection loss.
        accept: The content types or serializer names that messages may decode.

    Example:
        ```python
        import asyncio

        from minibroker_client import aio

        async def main():
            async with aio.connect("memory://") as connection:
                channel = await connection.channel()
                queue = await channel.declare_queue("jobs", durable=True)
                await channel.default_exchange.publish({"id": 1}, routing_key="jobs")
                async for message in queue:
                    async with message.process():
                        return message.payload

        assert asyncio.run(main()) == {"id": 1}
        ```
    """

    _shell: AsyncShell[ChannelIO]
    """The latest transport connection, which may be closed."""
    buffer: AsyncBuffer | None = None
    """The buffer of unconfirmed messages, or `None` without the `buffer` transport option. It
    supports `len(buffer)`, `buffer.refused` and `await buffer.discard(refused)`.
    """

    def __init__(self, urls: list[Parameters], options: dict[str, Any], accept: Any) -> None:
        self._loop = asyncio.get_running_loop()
        self._settings = settings_for(options, urls)
        self.recovers = self._settings.recover
        self.options = options
        self._accept: set[str] | None = prepare_accept_content(accept)
        """The content types that messages may decode, or `None` for the safe ones."""
        self._lifecycle = Lifecycle(self._settings.background_retry)
        """The connection's state."""
        self.undoing = UndoTasks()
        self._retry_lock = asyncio.Lock()
        """Held by a publish that is retried on a channel of its own."""
        self._urls = deque(urls)
        """The URLs in failover order, starting with the current one."""
        self._write_errors: set[str] = set()
        self._full: dict[int, tuple[Backlog, Channel]] = {}
        """The backlogs that are full but still receive messages, by their `id`."""
        self._held = False
        """Whether full backlogs have paused reading."""
        self._reconnecting: asyncio.Task[None] | None = None
        self._closing: asyncio.Task[None] | None = None
        self._ended = asyncio.Event()
        self._on_lease_lost: Callable[[LeaseLost], object] | None = None
        """Receives the error of an ack that reached a backend too late."""
        self._ids = count(1)
        self._prefix = os.urandom(8).hex()
        self._process = os.getpid()

    def as_uri(self, mask: str = MASK) -> str:
        """Format the connection's URL with its password masked.

        Args:
            mask: The string to show in place of the password.

        Returns:
            The URL currently in use.
        """
        return self._urls[0].as_uri(mask=mask)

    @property
    def connected(self) -> bool:
        """Whether the connection is currently open."""
        return not self._shell.closed

    @property
    def is_closed(self) -> bool:
        """Whether the connection was closed, or was lost and will not be recovered."""
        return self._lifecycle.closed or self._lifecycle.failure is not None

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop that the connection belongs to."""
        return self._loop

    @property
    def _is_embedded(self) -> bool:
        return self._urls[0].is_embedded

    @property
    def _topology(self) -> Topology:
        """The declarations that are restored after a reconnect."""
        return self._lifecycle.topology

    @cached_property
    def _keeper(self) -> AsyncKeeper:
        """The object that settles failed messages, on a connection of its own."""
        from .keeping import AsyncKeeper  # noqa: PLC0415 -- most programs never need it

        return AsyncKeeper(self)

    @property
    def _channels(self) -> set[Channel]:
        """The channels that are open, or that will be restored with the connection."""
        return {cast("Channel", each.facade) for each in self._lifecycle.channels()}

    @inspect.markcoroutinefunction  # so that `unittest.mock` makes it awaitable
    def channel(self, confirm: bool = True) -> Pending[Channel]:
        """Open a channel. Await the result, or use it in `async with` to close it afterwards.

        Args:
            confirm: Enable publisher confirms, so that `publish` waits for the broker's confirm.

        Returns:
            An awaitable and async context manager that produces the new `Channel`.
        """
        return Pending(partial(self._open_channel, confirm))

    @uninterruptible_if_embedded
    async def _open_channel(self, confirm: bool) -> Channel:
        while True:
            await self._available()
            channel = Channel(self, confirm)
            try:
                await channel._open()
                return channel
            except CONNECTION_ERRORS:
                if not (self.recovers and self._shell.closed):
                    raise
            await asyncio.sleep(0)  # an in-process shell reports its loss in a later iteration

    async def producer(
        self,
        exchange: str = "",
        routing_key: str = "",
        serializer: str | None = None,
        compression: str | None = None,
    ) -> Producer:
        """Create a producer on a new channel with publisher confirms.

        Args:
            exchange: The name of the exchange to publish to by default.
            routing_key: The default routing key.
            serializer: The default serializer.
            compression: The default compression codec.

        Returns:
            The new producer.
        """
        return Producer(await self.channel(), exchange, routing_key, serializer, compression)

    async def wait_for_confirms(self, timeout: float | None = None) -> None:  # noqa: ASYNC109 -- as the blocking client
        """Wait until the broker has confirmed or rejected every message in the publish buffer.

        The client reconnects as often as necessary. Without the `buffer` transport option this
        returns immediately, because each `publish` in confirm mode awaits its own confirm.

        Args:
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Raises:
            MessageNacked: The broker rejected a message after its `publish` had returned.
            MessageReturned: A mandatory message was unroutable and no callback handled it.
            ChannelException: A message made the broker close the channel.
            TimeoutError: The timeout expired first. The unconfirmed messages stay in the buffer.
        """
        self._check_loop()
        if self.buffer is not None:
            await self.buffer._flush(timeout)

    def _new_id(self) -> str:
        """Generate a `message_id` for a message that may be published twice."""
        return f"{self._prefix}-{next(self._ids)}"

    # -- connecting and reconnecting

    async def _open(self) -> Connection:
        """Connect to the first reachable URL. If there is none, raise the last one's error."""
        retry = ONE_ROUND.over(self._settings.retry)
        try:
            await self._connect(self._attempt, TEMPORARY_ERRORS, retry)
        except BaseException:
            if self._is_embedded and hasattr(self, "_shell"):  # interrupted once it was open
                await self._shell.close()
            raise
        return self

    async def _open_another(self) -> Connection:
        """Make one attempt to open a second connection to the same URL."""
        second = Connection([self._urls[0]], self.options, None)
        await second._attempt(None)
        return second

    async def _connect(
        self,
        attempt: Callable[[float | None], Awaitable[None]],
        errors: tuple[type[Exception], ...],
        retry: RetrySettings,
    ) -> None:
        now, urls = self._loop.time, self._urls
        await reconnect(
            Connector(attempt, errors, self._lifecycle.raise_if_closed, asyncio.sleep, now),
            # Waiting for an exclusive queue has its own time limit.
            Outage(retry, now(), len(urls), partial(urls.rotate, -1), (ExclusiveQueueLocked,)),
        )

    @uninterruptible_if_embedded
    async def _attempt(self, limit: float | None) -> None:
        parameters = self._urls[0]
        build = partial(
            parameters.address, self.options, limit, len(self._urls) > 1, self._write_errors
        )
        # A password function may fetch a token over the network.
        address = await asyncio.to_thread(build) if callable(parameters.password) else build()
        shell = self._shell = await open_shell(address, self._dispatch, self._on_lost)
        await shell.start_consumers(self._lifecycle.establish(shell, self._loop.time()))

    async def _available(self) -> None:
        """With `recover`, wait until a lost connection is restored, or raise why it won't be."""
        self._check_loop()
        if not self.recovers:
            return
        lifecycle = self._lifecycle
        while self._reconnecting is not None and not lifecycle.closed:
            await asyncio.wait([self._reconnecting])
        lifecycle.raise_if_closed()
        if lifecycle.failure is not None:
            raise lifecycle.failure

    def _on_lost(self) -> None:
        """Handle the end of a shell, whichever side has closed it."""
        lifecycle = self._lifecycle
        if not self._shell.closed:  # the shell of an earlier attempt
            return
        lifecycle.disconnect()
        if lifecycle.closed:
            self._interrupt(self._shell.reason or ConnectionLost("the connection is closed"))
        elif lifecycle.failure is not None:
            return
        elif not self.recovers:
            self._give_up(self._shell.reason or ConnectionLost("the connection was lost"))
        else:
            self._interrupt(None)
            if self._reconnecting is None:
                logger.warning("the connection to %s was lost, reconnecting", self.as_uri())
                self._reconnecting = self._loop.create_task(self._reconnect())

    def _give_up(self, error: Exception) -> None:
        self._lifecycle.give_up(error)
        self._interrupt(error)

    def _interrupt(self, error: Exception | None) -> None:
        for channel in self._channels:
            channel._interrupt(error)
        if error is not None:
            self._ended.set()

    async def _reconnect(self) -> None:
        retry = self._settings.background_retry
        try:  # every error is retried, because a broker that is starting may reject a valid login
            await self._connect(self._attempt_recovery, (Exception,), retry)
        except Exception as error:  # noqa: BLE001 -- raised by the calls that wait
            if not self._lifecycle.closed:
                self._lifecycle.disconnect()
                self._give_up(error)
        self._reconnecting = None

    async def _attempt_recovery(self, timeout: float | None) -> None:  # noqa: ASYNC109 -- `Connector`
        try:
            await self._attempt(timeout)
            self._lifecycle.open_transport()  # raises if it was lost again at the last moment
        except Exception as error:
            logger.warning("failed to reconnect to %s: %s", self.as_uri(), error)
            await asyncio.sleep(0)  # an in-process attempt and a delay of 0 would never yield
            raise

    # -- calls from other loops, threads and processes

    def _check_loop(self) -> None:
        """Raise `RuntimeError` unless this is the connection's event loop."""
        if asyncio._get_running_loop() is self._loop:
            return
        if os.getpid() == self._process:
            raise RuntimeError(WRONG_LOOP)
        if not self._shell.is_synchronous:  # an in-process broker raises its own error
            raise self._forked_error()

    def _hand_over(self, call: Callable[..., None], *args: Any) -> None:
        """Schedule a call in the connection's loop, from a thread that has no loop."""
        if os.getpid() != self._process:
            raise self._forked_error()
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(WRONG_LOOP)
        if self._loop.is_closed():
            raise RuntimeError("the event loop of this connection is closed")
        self._loop.call_soon_threadsafe(call, *args)

    def _forked_error(self) -> ConnectionLost:
        return ConnectionLost(
            f"the connection belongs to the parent process {self._process}: open a new "
            "connection after forking"
        )

    # -- flow control

    def _on_backlog_full(self, channel: Channel, backlog: Backlog) -> None:
        """Apply backpressure for a consumer that has too many unread messages."""
        if backlog.tag not in channel._lifecycle.consumers.paused:
            self._full[id(backlog)] = backlog, channel
            self._apply_backpressure()

    def _on_backlog_room(self, channel: Channel, backlog: Backlog) -> None:
        """Release the backpressure for a consumer that has caught up or ended."""
        channel._resume(backlog.tag)
        if self._full.pop(id(backlog), None) is not None:
            self._apply_backpressure()

    def _apply_backpressure(self) -> None:
        """Stop reading while all consumers are full. While only some are, pause those.

        All messages share the connection, so reading for one consumer would also fill the backlog
        of another that has no prefetch limit.
        """
        full = self._full
        if not (full or self._held):
            return
        consumers = sum(len(each.consumers.active) for each in self._lifecycle.channels())
        if consumers > len(full):
            for key, (backlog, channel) in list(full.items()):
                if channel._pause(backlog.tag):
                    del full[key]
        self._held = 0 < consumers <= len(full) or any(each.overflows for each, _ in full.values())
        self._shell.hold(self._held)

    # -- events

    def _dispatch(self) -> None:
        """Handle all events that have arrived.

        An error that closed a channel is passed to the channel's consumers. Any other error, or one
        that no consumer handles, goes to the loop's exception handler.
        """
        shell = self._shell
        while True:
            try:
                if not shell.dispatch():
                    return
            except Exception as error:  # noqa: BLE001 -- one callback must not stop the others
                handled = [each._on_error(each._transport, error) for each in self._channels]
                if any(handled):
                    continue
                if isinstance(error, LeaseLost) and self._on_lease_lost is not None:
                    self._on_lease_lost(error)
                else:
                    self._loop.call_exception_handler({
                        "message": "error while handling a connection event", "exception": error,
                    })  # fmt: skip

    # -- closing

    async def close(self) -> None:
        """Send any pending publishes, then close the connection and its channels.

        Closing completes even if the calling task is cancelled. Closing again has no effect.

        With the transport option `buffer`, this first waits up to `connect_timeout` for confirms.
        A broker that is frozen or is blocking the connection delays it by up to 5 seconds more.

        Raises:
            OperationalError: A buffer without a `directory` has discarded unconfirmed messages.
                This error, or the broker's rejection of a buffered message, is only logged if
                another exception is propagating.
        """
        self._check_loop()
        await self.undoing.end_of(self._start_closing())

    @uninterruptible_if_embedded
    def _start_closing(self) -> asyncio.Task[None]:
        if self._closing is None or was_interrupted(self._closing):
            self._lifecycle.close()
            self._closing = self.undoing.start(self._close())
        return self._closing

    async def wait_closed(self) -> None:
        """Wait until the connection is closed, or is lost and will not be recovered.

        If a callback consumer without `on_cancel` ends and will not resume, this raises the cause
        once. The connection is then still open.

        Raises:
            ConsumerCancelled: The broker has cancelled the consumer, or an error has closed its
                channel.
            MessageNotKept: A failed message could not be moved to its dead-letter queue.
        """
        self._check_loop()
        failure = self._lifecycle.next_failure()
        ended: asyncio.Future[Any] = asyncio.ensure_future(self._ended.wait())
        try:
            await asyncio.wait([failure, ended], return_when=asyncio.FIRST_COMPLETED)
        finally:
            failure.cancel()
            ended.cancel()
        if not failure.cancelled():
            raise failure.result()

    async def _close(self) -> None:
        if self._reconnecting is not None:
            self._reconnecting.cancel()
            await asyncio.wait([self._reconnecting])
        if self._shell.closed:  # a lost shell reports its end only once
            self._interrupt(ConnectionLost("the connection is closed"))
        await self.undoing.before_closing()
        try:
            await self._shell.close()
        finally:
            if "_keeper" in vars(self):
                await self._keeper.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<aio.Connection {self.as_uri()}>"


class PendingConnection(Pending[Connection]):
    """The result of `aio.connect`. Await it, wrap it in a task, or use it in `async with`."""

    def __init__(
        self, make: Callable[[], Connection], urls: list[Parameters], settings: Settings
    ) -> None:
        super().__init__(self.connect)
        self._make = make
        self.urls, self.settings = urls, settings

    async def connect(self, first_url: int = 0) -> Connection:
        """Open a new connection, trying the URLs in turn from the one at the index `first_url`."""
        connection = self._make()
        connection._urls.rotate(-first_url)
        return await connection._open()
