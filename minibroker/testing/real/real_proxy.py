"""The proxy between the clients of one test and a real broker.

It is that of `recording`. It lets clients log in as guest, whoever it is that the broker knows, so
that the URL that a test has, and may print, is without a secret. And it asks the broker about what
clients declare before the broker gets the declaration, whose answer would not tell whether it made
anything: what was not there is to be deleted behind the test.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Hashable
from contextlib import ExitStack
from urllib.parse import quote

from ...errors import AMQPError
from ...model.access import Kind
from ...model.users import GUEST
from ...recording import ProxySettings, RecordingProxy
from ...recording.connection import Stream, Unreadable
from ...recording.events import Event, ExchangeDeleted, QueueDeclared, QueueDeleted
from ...wire.amqp import decode_method, spec
from ...wire.amqp.constants import METHOD, PROTOCOL_HEADER
from ...wire.amqp.frames import method_frame
from ..waiting.pika_connections import wait_until_sent
from .server import RealServer
from .traffic import Traffic

PATIENCE = 1.0
"""Seconds for a client to write what it was told to send."""
TURNS = 5
"""Of the loop, after which all is told of what lay in a socket before the first one."""
LONGEST = 1 << 20
"""Bytes of a frame that may be a login."""


class RealProxy(RecordingProxy):
    """The proxy of one test, what goes through it, and what was made through it.

    It runs in the loop of the server; what it adds to a `RecordingProxy` is for other threads.
    """

    def __init__(self, server: RealServer) -> None:
        settings = ProxySettings(now=lambda: time.time() * 1000)
        super().__init__(server.url_with_login, self._take, settings)
        self._real = server
        self.traffic = Traffic(server.vhost)
        self.preexisting: dict[str, None] = {}
        """What was there before the test declared it, in words."""
        self._made: set[tuple[Kind, str]] = set()
        self._clients: dict[int, asyncio.Task[None]] = {}
        """Who serves each connection that is open, by its number."""
        self._asking = asyncio.Lock()
        """Held while a declaration is held up."""
        server.run(self.start())
        where = f"{GUEST}:{GUEST}@{settings.host}:{self.port}"
        self.guest_url = f"amqp://{where}/{quote(server.vhost, safe='')}"
        """Where clients reach it, as nobody in particular."""

    def catch_up(self) -> None:
        """Return when everything was seen that clients had sent by now."""
        wait_until_sent(PATIENCE)
        self._real.run(self._caught_up())

    def connections(self) -> dict[Hashable, bool]:
        """The numbers of the connections that are open, and whether each has consumed."""
        return {number: number in self.traffic.consuming for number in self._clients.copy()}

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Which of these queues nobody consumes."""
        states = self._real.control.states(queues)
        return [name for name in queues if name not in states or not states[name].consumer_count]

    def end(self, connections: Collection[Hashable]) -> None:
        """Cut these connections, and return when they are gone."""
        self._real.run(self._cut(connections))

    def clean_up(self) -> None:
        """End all connections and delete what was made. Twice does nothing. Raises OSError."""
        self._real.run(self.close())
        with ExitStack() as stack:  # what goes wrong with one does not keep the others
            for kind, name in sorted(self._made):
                stack.callback(self._real.control.delete, kind, name)
        self._made.clear()

    # -- in the loop

    async def _serve(
        self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        client = ClientReader(reader, self._real.login, self._declaring)
        task = asyncio.current_task()
        assert task is not None
        self._clients[number] = task
        try:
            await super()._serve(number, client, writer)
        finally:
            del self._clients[number]

    async def _declaring(self, vhost: str, kind: Kind, name: str) -> None:
        """A client is about to declare something. Raises OSError when the broker is gone."""
        if vhost != self._real.vhost or not name or (kind, name) in self._made:
            return
        async with self._asking:
            if not await asyncio.to_thread(self._real.control.has, kind, name):
                self._made.add((kind, name))
            elif (kind, name) not in self._made:  # by another client, meanwhile
                self.preexisting[f"{kind} {name!r}"] = None

    def _take(self, event: Event) -> None:
        """What the broker named is the test's, and what was deleted is nobody's."""
        if event.vhost != self._real.vhost:
            return
        if isinstance(event, QueueDeclared) and event.server_named:
            self._made.add(("queue", event.queue))
        elif isinstance(event, QueueDeleted):
            self._made.discard(("queue", event.queue))
        elif isinstance(event, ExchangeDeleted):
            self._made.discard(("exchange", event.exchange))
        self.traffic.take(event)

    async def _cut(self, numbers: Collection[Hashable]) -> None:
        tasks = [task for number, task in self._clients.items() if number in numbers]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _caught_up(self) -> None:
        while True:
            for _ in range(TURNS):
                await asyncio.sleep(0)
            if not self._asking.locked():
                return
            async with self._asking:  # behind those that are held up; more may follow them
                pass


class ClientReader(asyncio.StreamReader):
    """Reads what a client sends to another reader, as the broker is to get it.

    Args:
        reader: that other one.
        login: user and password that stand in for guest's. Any other login stays as it is.
        declaring: awaited with virtual host, kind and name before a declaration goes on.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        login: tuple[str, str],
        declaring: Callable[[str, Kind, str], Awaitable[None]],
    ) -> None:
        super().__init__()
        self._reader = reader
        self._response = "\0".join(("", *login)).encode()
        self._declaring = declaring
        self._next: Callable[[int], Awaitable[bytes]] = self._greeting
        self._vhost = ""
        self._stream: Stream | None = Stream(from_client=True, keep_bodies=False)
        self._stream.limit(0)

    async def read(self, n: int = -1) -> bytes:
        """The next bytes for the broker: the greeting, the login, and then all as it comes."""
        try:
            data = await self._next(n)
        except asyncio.IncompleteReadError:
            return b""
        await self._look(data)
        return data

    async def _greeting(self, _: int) -> bytes:
        data = await self._reader.readexactly(len(PROTOCOL_HEADER))
        self._next = self._login if data.startswith(b"AMQP") else self._reader.read
        return data

    async def _login(self, _: int) -> bytes:
        self._next = self._reader.read
        head = await self._reader.readexactly(7)  # of a frame: its type, channel and size
        size = int.from_bytes(head[3:], "big")
        if head[0] != METHOD or not 4 <= size <= LONGEST:
            return head
        rest = await self._reader.readexactly(size + 1)
        try:
            method = decode_method(rest[:-1])
        except AMQPError:
            return head + rest
        if isinstance(method, spec.ConnectionStartOk) and _is_guest(method):
            return method_frame(0, method._replace(mechanism="PLAIN", response=self._response))
        return head + rest

    async def _look(self, data: bytes) -> None:
        try:
            for command in () if self._stream is None else self._stream.feed(data):
                match command.method:
                    case spec.ConnectionOpen(virtual_host=vhost):
                        self._vhost = vhost
                    case spec.QueueDeclare(queue=name, passive=False):
                        await self._declaring(self._vhost, "queue", name)
                    case spec.ExchangeDeclare(exchange=name, passive=False):
                        await self._declaring(self._vhost, "exchange", name)
        except Unreadable:  # it goes on all the same; the recording tells of it
            self._stream = None


def _is_guest(method: spec.ConnectionStartOk) -> bool:
    guest = GUEST.encode()
    if method.mechanism == "PLAIN":
        return method.response == b"\0" + guest + b"\0" + guest
    return method.mechanism == "AMQPLAIN" and method.response.count(guest) == 2
