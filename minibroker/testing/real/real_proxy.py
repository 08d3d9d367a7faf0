"""The proxy between the clients of one test and a real broker.

It is that of `recording`. It lets clients log in as guest, whoever it is that the broker knows, so
that the URL that a test has, and may print, is without a secret. And it asks the broker about what
clients declare before the broker gets the declaration, whose answer would not tell whether it made
anything: what was not there is to be deleted behind the test.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from collections.abc import Set as AbstractSet
from contextlib import ExitStack
from typing import TypeAlias

from ...errors import AMQPError
from ...recording import ProxySettings, RecordingProxy
from ...recording.connection import Stream, Unreadable
from ...recording.events import Event, ExchangeDeleted, QueueDeclared, QueueDeleted
from ...recording.proxy import Listener
from ...wire.amqp import decode_method, spec
from ...wire.amqp.constants import FRAME_OVERHEAD, METHOD, PROTOCOL_HEADER
from ...wire.amqp.frames import method_frame
from .control_connection import ControlConnection

GUEST = "guest"
"""Name and password of the user that tests know."""
START_OK = b"\0\x0a\0\x0b"
"""How the payload of `connection.start-ok` begins."""
LONGEST = 1 << 20
"""Bytes of a frame that may be a login."""


class Login:
    """Changes what one client sends first. A login as anybody else but guest stays as it is."""

    def __init__(self, user: str, password: str) -> None:
        self._response = f"\0{user}\0{password}".encode()
        self._held = b""
        self._greeted = self._done = False

    def take(self, data: bytes) -> bytes:
        """What goes on to the broker; a login that has not come whole is held back."""
        if self._done:
            return data
        self._held += data
        if self._greeted:
            return self._changed()
        if len(self._held) < len(PROTOCOL_HEADER):
            return b""
        self._greeted = True
        greeting = self._held[: len(PROTOCOL_HEADER)]
        self._held = self._held[len(PROTOCOL_HEADER) :]
        return greeting + self._changed()

    def _changed(self) -> bytes:
        held = self._held
        if len(held) < FRAME_OVERHEAD:
            return b""
        size = int.from_bytes(held[3:7], "big") + FRAME_OVERHEAD
        if len(held) < size <= LONGEST and held[0] == METHOD:
            return b""
        self._done, self._held = True, b""
        return self._as_known(held[:size]) + held[size:]

    def _as_known(self, frame: bytes) -> bytes:
        if frame[7:11] != START_OK:
            return frame
        try:
            method = decode_method(frame[7:-1])
        except AMQPError:
            return frame
        if isinstance(method, spec.ConnectionStartOk) and _is_guest(method):
            known = method._replace(mechanism="PLAIN", response=self._response)
            return method_frame(0, known)
        return frame


def _is_guest(method: spec.ConnectionStartOk) -> bool:
    guest = GUEST.encode()
    if method.mechanism == "PLAIN":
        return method.response == b"\0" + guest + b"\0" + guest
    return method.mechanism == "AMQPLAIN" and method.response.count(guest) == 2


class CreatedObjects:
    """The queues and exchanges that one test made. Used in the proxy's loop, but for `delete`."""

    def __init__(self, control: ControlConnection, vhost: str) -> None:
        self._control = control
        self._vhost = vhost
        self.queues: dict[str, None] = {}
        self.exchanges: dict[str, None] = {}
        self.preexisting: dict[str, None] = {}
        """What was there before the test declared it, in words."""

    async def declaring(self, vhost: str, declaration: Declaration) -> None:
        """A client is about to declare something. Raises OSError when the broker is gone."""
        if vhost != self._vhost:
            return
        if isinstance(declaration, spec.QueueDeclare):
            name, mine, is_there = declaration.queue, self.queues, self._control.has_queue
            what = f"queue {name!r}"
        else:
            name, mine, is_there = declaration.exchange, self.exchanges, self._control.has_exchange
            what = f"exchange {name!r}"
        if not name or name in mine:
            return
        if await asyncio.to_thread(is_there, name):
            self.preexisting[what] = None
        else:
            mine[name] = None

    def take(self, event: Event) -> None:
        """What the broker named is the test's, and what was deleted is nobody's."""
        if event.vhost != self._vhost:
            return
        if isinstance(event, QueueDeclared) and event.server_named:
            self.queues[event.queue] = None
        elif isinstance(event, QueueDeleted):
            self.queues.pop(event.queue, None)
        elif isinstance(event, ExchangeDeleted):
            self.exchanges.pop(event.exchange, None)

    def delete(self) -> None:
        """Delete it all; to be called when the clients are gone. Raises as `ControlConnection`."""
        with ExitStack() as stack:  # what goes wrong with one does not keep the others
            for name in self.exchanges:
                stack.callback(self._control.delete_exchange, name)
            for name in self.queues:
                stack.callback(self._control.delete_queue, name)
        self.queues.clear()
        self.exchanges.clear()


Declaration: TypeAlias = spec.QueueDeclare | spec.ExchangeDeclare
Declaring: TypeAlias = Callable[[str, Declaration], Awaitable[None]]
"""Is awaited with the virtual host and each declaration of a client before it goes on."""
TURNS = 5
"""Of the loop, after which all is told of what lay in a socket before the first one."""


class RealProxy(RecordingProxy):
    """The proxy of one test. All calls belong to its event loop."""

    def __init__(
        self,
        url: str,
        listener: Listener,
        declaring: Declaring,
        login: tuple[str, str],
        settings: ProxySettings,
    ) -> None:
        """`login` is the user that the broker knows, and the password."""
        super().__init__(url, listener, settings)
        self._declaring = declaring
        self._login = login
        self.clients: dict[int, asyncio.Task[None]] = {}
        """Who serves each connection that is open, by its number."""
        self._busy = 0
        self._free = asyncio.Event()
        """Set when no declaration is held up."""
        self._free.set()

    async def _serve(
        self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        client = _ClientReader(reader, Login(*self._login), self._declared)
        task = asyncio.current_task()
        assert task is not None
        self.clients[number] = task
        try:
            await super()._serve(number, client, writer)
        finally:
            del self.clients[number]

    async def _declared(self, vhost: str, declaration: Declaration) -> None:
        self._busy += 1
        self._free.clear()
        try:
            await self._declaring(vhost, declaration)
        finally:
            self._busy -= 1
            if not self._busy:
                self._free.set()

    async def cut(self, numbers: AbstractSet[object]) -> None:
        """End these connections, and return when they are gone."""
        tasks = [task for number, task in self.clients.items() if number in numbers]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def caught_up(self) -> None:
        """Return when everything was told that clients had sent by now."""
        for _ in range(TURNS):
            await asyncio.sleep(0)
        await self._free.wait()


class _ClientReader(asyncio.StreamReader):
    """Reads what a client sends to another reader, as the broker is to get it."""

    def __init__(self, reader: asyncio.StreamReader, login: Login, declaring: Declaring) -> None:
        super().__init__()
        self._reader = reader
        self._login = login
        self._declaring = declaring
        self._vhost = ""
        self._stream: Stream | None = Stream(from_client=True, keep_bodies=False)
        self._stream.limit(0)

    async def read(self, n: int = -1) -> bytes:
        """The next bytes for the broker; a declaration is held back until `declaring` returns."""
        while data := await self._reader.read(n):
            data = self._login.take(data)
            if data:
                await self._look(data)
                return data
        return b""

    async def _look(self, data: bytes) -> None:
        if self._stream is None:
            return
        try:
            for command in self._stream.feed(data):
                method = command.method
                if isinstance(method, spec.ConnectionOpen):
                    self._vhost = method.virtual_host
                elif isinstance(method, Declaration) and not method.passive:
                    await self._declaring(self._vhost, method)
        except Unreadable:  # it goes on all the same; the recording tells of it
            self._stream = None
