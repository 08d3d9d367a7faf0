"""A connection as the user of an event loop holds it: opens channels, and knows who waits on them.

How it is made, and made again, is for `reconnecting`.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine
from itertools import count
from typing import TYPE_CHECKING, Any, Self

from minibroker.wire.amqp.spec import ConfirmSelect

from ..exceptions import ConnectionLost
from ..parameters import MASK, Parameters
from ..resilience.recovery import resolve, restore
from ..resilience.topology import Topology
from ..serialization import prepare_accept_content
from ..transport import get_transport
from .channel import Channel
from .producer import Producer
from .reconnecting import RECOVERABLE, Reconnecting, Shell
from .waiting import UndoTasks

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from .handling import Backlog
    from .queue import QueueIterator


ELSEWHERE = (
    "this connection belongs to another event loop: make one here, or call "
    "asyncio.run_coroutine_threadsafe(…, connection.loop)"
)


class Connection:
    """An open connection, of one event loop. Made by `aio.connect`."""

    def __init__(
        self, urls: list[Parameters], options: dict[str, Any], recover: bool, accept: Any
    ) -> None:
        """Use `aio.connect`."""
        self.loop = asyncio.get_running_loop()
        """The event loop that it belongs to."""
        self.recovers = recover
        self.options = options
        self.accept: set[str] | None = prepare_accept_content(accept)
        """The content types that messages decode; None for those that are safe."""
        self.topology = Topology()
        self.channels: set[Channel] = set()
        """Those that are open, or come back when the connection does."""
        self.iterators: set[QueueIterator] = set()
        self._full: set[Backlog] = set()
        """Of consumers that have enough messages for now, and get more."""
        self._held = False
        self.undoing = UndoTasks()
        self.apart = asyncio.Lock()
        """Held by a publish that is tried again on a channel of its own."""
        self._line = Reconnecting(urls, options, recover, self)
        self._end: asyncio.Task[None] | None = None
        self._ids = count(1)
        self._prefix = os.urandom(8).hex()
        self._process = os.getpid()

    async def open(self) -> None:
        """Connect to the first URL that answers. Raises the last one's error."""
        await self._line.open()

    @property
    def shell(self) -> Shell:
        """What carries it at present."""
        return self._line.shell

    def as_uri(self, mask: str = MASK) -> str:
        """The URL in use, its password masked."""
        return self._line.as_uri(mask)

    @property
    def connected(self) -> bool:
        """Whether it is open at present."""
        return not self.shell.closed

    # -- channels

    async def channel(self, confirm: bool = True) -> Channel:
        """Open a channel; with `confirm`, `publish` returns when the broker has the message."""
        while True:
            await self.available()
            channel = Channel(self, confirm)
            try:
                await self._open(channel)
            except RECOVERABLE:
                if not (self.recovers and self.shell.closed):
                    raise
            else:
                self.channels.add(channel)
                channel.opened()
                return channel

    async def _open(self, channel: Channel) -> None:
        await channel.attach(self.shell)
        raw: Any = channel.raw
        try:
            if channel.confirming:
                await resolve(raw.call(ConfirmSelect()))
        except BaseException:
            self.undoing.undo(channel.close())
            raise

    async def producer(
        self,
        exchange: str = "",
        routing_key: str = "",
        serializer: str | None = None,
        compression: str | None = None,
    ) -> Producer:
        """A `Producer` on a new channel; arguments as there."""
        return Producer(await self.channel(), exchange, routing_key, serializer, compression)

    async def available(self) -> None:
        """Wait until a lost connection is open again, if it comes back by itself."""
        self.check_loop()
        if self.recovers and (self._line.away or self._line.closing or self.shell.closed):
            await self._line.recovered()

    def check_loop(self) -> None:
        """`RuntimeError` where it is not the connection's event loop that runs."""
        if asyncio._get_running_loop() is self.loop:
            return
        if os.getpid() == self._process:
            raise RuntimeError(ELSEWHERE)
        if not self.shell.at_once:  # a broker in the process says itself where it is
            raise self._parents()

    def _parents(self) -> ConnectionLost:
        return ConnectionLost(
            f"the connection is that of the parent process {self._process}: a forked child makes "
            "its own"
        )

    def hand_over(self, call: Callable[..., None], *args: Any) -> None:
        """A thread without an event loop settles a message: that of the connection does it."""
        if os.getpid() != self._process:
            raise self._parents()
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(ELSEWHERE)
        if self.loop.is_closed():
            raise RuntimeError("the event loop of this connection has ended")
        self.loop.call_soon_threadsafe(call, *args)

    def new_id(self) -> str:
        """A `message_id` for what may be published twice."""
        return f"{self._prefix}-{next(self._ids)}"

    def is_full(self, backlog: Backlog) -> None:
        """A consumer has enough messages for now."""
        if backlog.tag not in backlog.channel.resting.consumers:
            self._full.add(backlog)
            self.weigh()

    def has_room(self, backlog: Backlog) -> None:
        """A consumer wants more messages, or none any more."""
        backlog.channel.resting.end(backlog.tag)
        if backlog in self._full:
            self._full.discard(backlog)
            self.weigh()

    def weigh(self) -> None:
        """Read nothing while all who consume have enough; while others have not, those rest."""
        if not (self._full or self._held):
            return
        consumers = sum(len(each.consumers) for each in self.channels)
        if consumers > len(self._full):
            self._full -= {each for each in self._full if each.channel.resting.begin(each.tag)}
        self._held = 0 < consumers <= len(self._full) or any(each.overflows for each in self._full)
        self.shell.hold(self._held)

    # -- events

    def dispatch(self) -> None:
        """Deal with all that came. An error of a callback goes to the loop's exception handler.

        That which closed a channel goes to those who iterate there, if there are any.
        """
        shell = self.shell
        while True:
            try:
                if not shell.dispatch():
                    return
            except Exception as error:  # noqa: BLE001 -- one callback must not stop the others
                if not self._ended_by(error):
                    self.tell(error)

    def _ended_by(self, error: Exception) -> bool:
        """Whether an error has closed a channel, and somebody there was told."""
        ended = [each for each in self.channels if each.closed and not each.raw.lost]
        return sum(each.ended(error) for each in ended) > 0

    @staticmethod
    def tell(error: BaseException) -> None:
        """Report an error that nobody waits for."""
        asyncio.get_running_loop().call_exception_handler({
            "message": "an event of the connection", "exception": error,
        })  # fmt: skip

    def lost(self, error: Exception, final: bool) -> None:
        """The connection has ended, from either side."""
        for channel in self.channels:
            channel.interrupted()
        for each in list(self.iterators):
            each.lost(error if final else None)

    async def restore(self) -> None:
        """Bring back what was declared, and the channels with their consumers."""
        lost = [each for each in self.channels if each.raw.lost]
        await restore(self.topology, self.shell, lost)
        for each in lost:
            each.opened()
            if each not in self.channels:  # it was closed meanwhile
                await each.close()

    # -- the end

    async def close(self) -> None:
        """Close it and its channels; what was published before is sent. Twice does nothing.

        It goes on to its end if it is cancelled.
        """
        self.check_loop()
        self._line.closing = True
        if self._end is None:
            self._end = self.undoing.start(self._line.close())
        await self.undoing.end_of(self._end)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<aio.Connection {self.as_uri()}>"


class Connecting(Coroutine[Any, Any, Connection]):
    """What `aio.connect` returns: await it, make a task of it, or enter it with `async with`."""

    def __init__(
        self,
        places: list[Parameters],
        options: dict[str, Any],
        recover: bool,
        accept: Any,
    ) -> None:
        for each in places:
            get_transport(each.transport)  # an unknown scheme fails now
        self._make = places, options, recover, accept
        self._connection: Connection | None = None
        self._steps: Coroutine[Any, Any, Connection] | None = None

    def __await__(self) -> Generator[Any, None, Connection]:
        return self._connect().__await__()

    async def _connect(self) -> Connection:
        connection = Connection(*self._make)
        await connection.open()
        return connection

    # -- as a task takes it

    def send(self, value: Any) -> Any:
        """See `Coroutine`."""
        if self._steps is None:
            self._steps = self._connect()
        return self._steps.send(value)

    def throw(self, *error: Any) -> Any:
        """See `Coroutine`."""
        if self._steps is None:
            self._steps = self._connect()
        return self._steps.throw(*error)

    def close(self) -> None:
        """See `Coroutine`."""
        if self._steps is not None:
            self._steps.close()

    async def __aenter__(self) -> Connection:
        self._connection = await self._connect()
        return self._connection

    async def __aexit__(self, *_: object) -> None:
        if self._connection is not None:
            await self._connection.close()
