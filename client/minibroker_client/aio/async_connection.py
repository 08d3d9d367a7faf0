"""The connection of the asyncio client, which opens channels and can reconnect automatically."""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from functools import cached_property
from itertools import count
from typing import Any, Self

from ..exceptions import ConnectionLost
from ..resilience.recovery import restore
from ..resilience.retry import reconnect_intervals
from ..resilience.topology import Topology
from ..serialization import prepare_accept_content
from ..settings.parameters import MASK, Parameters
from .async_channel import LOST, Channel
from .async_producer import Producer
from .backlog import Backlog
from .shells import Shell, open_shell
from .undo import UndoTasks

logger = logging.getLogger(__name__)
WRONG_LOOP = (
    "this connection belongs to another event loop: open a new connection in this loop, or "
    "use asyncio.run_coroutine_threadsafe(…, connection.loop)"
)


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

    shell: Shell
    """The connection to the broker; a new one after each reconnect."""

    def __init__(
        self, urls: list[Parameters], options: dict[str, Any], recover: bool, accept: Any
    ) -> None:
        self.loop = asyncio.get_running_loop()
        """The event loop that it belongs to."""
        self.recovers = recover
        self.options = options
        self.accept: set[str] | None = prepare_accept_content(accept)
        """The content types that messages decode; None for those that are safe."""
        self.topology = Topology()
        self.channels: set[Channel] = set()
        """Those that are open, or come back when the connection does."""
        self.undoing = UndoTasks()
        self.apart = asyncio.Lock()
        """Held by a publish that is tried again on a channel of its own."""
        self._urls = deque(urls)
        """The first is the one in use."""
        self._full: dict[Backlog, Channel] = {}
        """The backlogs that are full and still get messages."""
        self._held = False
        """Whether reading has stopped because of them."""
        self._reconnecting: asyncio.Task[None] | None = None
        self._failure: Exception | None = None
        """Why reconnecting was given up."""
        self._closed_here = False
        self._closing: asyncio.Task[None] | None = None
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
        return not self.shell.closed

    async def channel(self, confirm: bool = True) -> Channel:
        """Open a channel.

        Args:
            confirm: Enable publisher confirms, so that `publish` waits for the broker's confirm.

        Returns:
            The new channel.
        """
        while True:
            await self.available()
            channel = Channel(self, confirm)
            try:
                await channel.open()
                return channel
            except LOST:
                if not (self.recovers and self.shell.closed):
                    raise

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

    def new_id(self) -> str:
        """A `message_id` for a message that may be published twice."""
        return f"{self._prefix}-{next(self._ids)}"

    # -- connecting, and reconnecting

    async def open(self) -> Self:
        """Connect to the first URL that answers. Raises the last one's error."""
        for _ in range(len(self._urls) - 1):
            try:
                await self._connect()
                return self
            except LOST:
                self._urls.rotate(-1)
        await self._connect()
        return self

    async def _connect(self) -> None:
        address = self._urls[0].address(self.options)
        self.shell = await open_shell(address, self._dispatch, self._on_lost)

    async def available(self) -> None:
        """With `recover`, wait until a lost connection is back. Raises what ended the attempts."""
        self.check_loop()
        if not self.recovers:
            return
        while self._reconnecting is not None and not self._closed_here:
            await asyncio.wait([self._reconnecting])
        if self._closed_here:
            raise ConnectionLost("the connection is closed")
        if self._failure is not None:
            raise self._failure

    def _on_lost(self) -> None:
        """The shell has ended, from either side."""
        if self._closed_here or not self.recovers:
            text = f"the connection {'is closed' if self._closed_here else 'was lost'}"
            self._interrupt(self.shell.reason or ConnectionLost(text))
            return
        self._interrupt(None)
        if self._reconnecting is None:
            logger.warning("the connection to %s was lost, reconnecting", self.as_uri())
            self._reconnecting = self.loop.create_task(self._reconnect())

    def _interrupt(self, error: Exception | None) -> None:
        """Tell all who consume of a loss; with an error it is for good."""
        for channel in self.channels:
            channel.interrupted()
        for channel in self.channels:
            channel.tell_iterators(error)

    async def _reconnect(self) -> None:
        pauses, retries = reconnect_intervals(self.options), self.options.get("max_retries")
        for attempt in count(1):
            failure = await self._reconnect_once()
            if failure is None:
                break
            if retries is not None and attempt > retries:
                self._failure = failure
                self._interrupt(failure)
                break
            self._urls.rotate(-1)
            await asyncio.sleep(next(pauses))
        self._reconnecting = None

    async def _reconnect_once(self) -> Exception | None:
        """Connect, and restore declarations, channels and consumers. Returns why that failed."""
        try:
            await self._connect()
            lost = [each for each in self.channels if each.raw.lost]
            await restore(self.topology, self.shell, lost)
            for each in lost:
                each.opened()
                if each.closed_here:  # meanwhile
                    await each.close()
        except Exception as error:  # noqa: BLE001 -- a login may be refused, and taken a moment later
            logger.warning("failed to reconnect to %s: %s", self.as_uri(), error)
            if not self.shell.closed:
                await self.shell.close()
            return error
        return ConnectionLost("the connection was lost again") if self.shell.closed else None

    # -- calls from other loops, threads and processes

    def check_loop(self) -> None:
        """Raise `RuntimeError` unless this is the connection's event loop."""
        if asyncio._get_running_loop() is self.loop:
            return
        if os.getpid() == self._process:
            raise RuntimeError(WRONG_LOOP)
        if not self.shell.at_once:  # a broker in the process says itself where it is
            raise self._forked_error()

    def hand_over(self, call: Callable[..., None], *args: Any) -> None:
        """Have the connection's loop settle a message for a thread that has no loop."""
        if os.getpid() != self._process:
            raise self._forked_error()
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(WRONG_LOOP)
        if self.loop.is_closed():
            raise RuntimeError("the event loop of this connection is closed")
        self.loop.call_soon_threadsafe(call, *args)

    def _forked_error(self) -> ConnectionLost:
        return ConnectionLost(
            f"the connection belongs to the parent process {self._process}: open a new "
            "connection after forking"
        )

    # -- flow control

    def is_full(self, channel: Channel, backlog: Backlog) -> None:
        """A consumer has enough messages for now."""
        if backlog.tag not in channel.paused:
            self._full[backlog] = channel
            self.weigh()

    def has_room(self, channel: Channel, backlog: Backlog) -> None:
        """A consumer wants more messages, or has ended."""
        channel.resume(backlog.tag)
        if self._full.pop(backlog, None) is not None:
            self.weigh()

    def weigh(self) -> None:
        """Stop reading while all consumers are full. While some are not, pause the full ones.

        All messages come over one connection, so those for a full consumer without a prefetch limit
        would pile up here as long as it is read for the others.
        """
        if not (self._full or self._held):
            return
        consumers = sum(len(each.consumers) for each in self.channels)
        if consumers > len(self._full):
            for backlog, channel in list(self._full.items()):
                if channel.pause(backlog.tag):
                    del self._full[backlog]
        self._held = 0 < consumers <= len(self._full) or any(each.overflows for each in self._full)
        self.shell.hold(self._held)

    # -- events

    def _dispatch(self) -> None:
        """Handle all events that have arrived.

        An error that closed a channel goes to its consumers. Any other, or one that nobody there
        listens for, goes to the loop's exception handler.
        """
        shell = self.shell
        while True:
            try:
                if not shell.dispatch():
                    return
            except Exception as error:  # noqa: BLE001 -- one callback must not stop the others
                closed = [each for each in self.channels if each.closed and not each.raw.lost]
                told = [each.ended(error) for each in closed]
                if not any(told):
                    self.loop.call_exception_handler({
                        "message": "error while handling a connection event", "exception": error,
                    })  # fmt: skip

    # -- the end

    async def close(self) -> None:
        """Send any pending publishes, then close the connection and its channels.

        Closing completes even if the calling task is cancelled. Closing again has no effect.
        """
        self.check_loop()
        self._closed_here = True
        if self._closing is None:
            self._closing = self.undoing.start(self._close())
        await self.undoing.end_of(self._closing)

    async def _close(self) -> None:
        if self._reconnecting is not None:
            self._reconnecting.cancel()
            await asyncio.wait([self._reconnecting])
        await self.undoing.before_closing()
        await self.shell.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<aio.Connection {self.as_uri()}>"


class PendingConnection(Coroutine[Any, Any, Connection]):
    """The result of `aio.connect`. Await it, wrap it in a task, or use it in `async with`."""

    _connection: Connection

    def __init__(self, make: Callable[[], Connection]) -> None:
        self._make = make

    async def _connect(self) -> Connection:
        return await self._make().open()

    def __await__(self) -> Generator[Any, None, Connection]:
        return self._connect().__await__()

    async def __aenter__(self) -> Connection:
        self._connection = await self._connect()
        return self._connection

    async def __aexit__(self, *_: object) -> None:
        await self._connection.close()

    @cached_property
    def _coroutine(self) -> Coroutine[Any, Any, Connection]:
        """What a task runs through the next three methods."""
        return self._connect()

    def send(self, value: Any) -> Any:
        """Run it up to its next await."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an error where it waits."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Give up connecting."""
        self._coroutine.close()
