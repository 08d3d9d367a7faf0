"""The proxy between one test's clients and a real broker.

It extends `RecordingProxy` in two ways. First, clients log in as guest and the proxy substitutes
the real credentials, so the URL that a test sees (and may print) contains no secret. Second, before
it forwards a declaration, it checks whether the queue or exchange already exists, because the reply
would not show that. Only newly created ones are deleted after the test.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Hashable
from contextlib import ExitStack, nullcontext
from typing import Any
from urllib.parse import quote

from ...common.failures import FailureLog
from ...common.real_time import new_event_loop
from ...common.urls import read_url
from ...errors import AMQPError
from ...model.access import ResourceKind
from ...model.users import GUEST
from ...processes.addresses import Subscriptions
from ...recording import ProxySettings, RecordingProxy
from ...recording.connection import Stream, Unreadable
from ...recording.events import Event, ExchangeDeleted, QueueDeclared, QueueDeleted
from ...recording.proxy import Upstream
from ...server.hosting import ServiceThread
from ...wire.amqp import decode_method, spec
from ...wire.amqp.constants import METHOD, PROTOCOL_HEADER
from ...wire.amqp.frames import method_frame
from ..waiting.pika_connections import wait_until_sent
from .control_connection import ControlConnection
from .traffic import Traffic

FLUSH_TIMEOUT = 1.0
"""Seconds to wait for clients to flush their pending writes."""
CATCH_UP_ITERATIONS = 5
"""Event-loop iterations after which data that was already in a socket has been processed."""
MAX_LOGIN_FRAME = 1 << 20
"""The maximum size of a login frame, in bytes."""
CALL_TIMEOUT = 60.0
"""Seconds to wait for a call into the proxies' event loop, in case the broker hangs."""


class RealServer:
    """A real broker, and the event loop that runs its proxies. Thread-safe."""

    def __init__(self, url: str) -> None:
        """Connect to the broker. Error messages never contain the password.

        Raises:
            ValueError: The URL is not an `amqp://` or `amqps://` URL.
            OSError: The broker is unreachable or rejected the login.
        """
        upstream = Upstream.parse(url)
        self.host, self.port = upstream.host, upstream.port
        self.url = upstream.url
        """The broker's URL without user and password."""
        parts = read_url(url)
        self.vhost = parts.vhost or "/"
        self.login = parts.user or GUEST, parts.password or GUEST
        self.url_with_login = url
        self.control = ControlConnection(url)
        self.product = self.control.product()
        """The product name and version, such as "RabbitMQ 3.13.7"."""
        self._service = ServiceThread(
            "minibroker-real", new_event_loop(), nullcontext(), FailureLog().report
        )

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the proxies' event loop and return its result, or time out."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._service.loop).result(CALL_TIMEOUT)

    def close(self) -> None:
        """Stop the event loop and close the control connection. Idempotent."""
        if self._service.thread.is_alive():
            self.run(self._service.loop.shutdown_default_executor())
            self._service.close()
            self.control.close()

    def __repr__(self) -> str:
        return f"<RealServer {self.product} at {self.url}>"


class RealProxy(RecordingProxy):
    """The proxy of one test. It tracks the traffic and the queues and exchanges that were created.

    It runs in the `RealServer`'s event loop. The public methods added here are called from other
    threads.
    """

    def __init__(self, server: RealServer) -> None:
        settings = ProxySettings(now=lambda: time.time() * 1000)
        super().__init__(server.url_with_login, self._on_event, settings)
        self._real = server
        self.traffic = Traffic(server.vhost)
        self.preexisting: dict[str, None] = {}
        """Descriptions of the queues and exchanges that existed before the test declared them."""
        self._created: set[tuple[ResourceKind, str]] = set()
        self._clients: dict[int, asyncio.Task[None]] = {}
        """The task that serves each open connection, by connection number."""
        self._client_ports: dict[int, int] = {}
        self._declare_lock = asyncio.Lock()
        """Held while a declaration is delayed for the existence check."""
        server.run(self.start())
        self.host = settings.host
        where = f"{GUEST}:{GUEST}@{self.host}:{self.port}"
        self.guest_url = f"amqp://{where}/{quote(server.vhost, safe='')}"
        """The URL for clients, with the guest login."""

    def catch_up(self) -> None:
        """Block until the proxy has processed everything that clients have sent so far."""
        wait_until_sent(FLUSH_TIMEOUT)
        self._real.run(self._drain_loop())

    def connections(self) -> dict[Hashable, bool]:
        """Return the numbers of the open connections, and whether each has started a consumer."""
        return {number: number in self.traffic.consuming for number in self._clients.copy()}

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Return the given queues that have no consumer."""
        states = self._real.control.states(queues)
        return [name for name in queues if name not in states or not states[name].consumer_count]

    def close_connections(self, connections: Collection[Hashable]) -> None:
        """Drop the given connections and wait until they are closed."""
        self._real.run(self._abort(connections))

    def subscriptions(self) -> Subscriptions:
        """Return the ports and the consumed queues of each connection."""
        ports, queues = self._client_ports.copy(), self.traffic.consuming
        return [(port, self.port, queues.get(number, ())) for number, port in ports.items()]

    def clean_up(self) -> None:
        """Close all connections and delete the queues and exchanges created through the proxy.

        Idempotent. Raises `OSError` if the broker is unreachable.
        """
        self._real.run(self.close())
        with ExitStack() as stack:  # one failed deletion must not prevent the rest
            for kind, name in sorted(self._created):
                stack.callback(self._real.control.delete, kind, name)
        self._created.clear()

    # -- In the event loop

    async def _serve(
        self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        client = ClientReader(reader, self._real.login, self._before_declare)
        task = asyncio.current_task()
        assert task is not None
        self._clients[number] = task
        self._client_ports[number] = writer.get_extra_info("peername")[1]
        try:
            await super()._serve(number, client, writer)
        finally:
            del self._clients[number], self._client_ports[number]

    async def _before_declare(self, vhost: str, kind: ResourceKind, name: str) -> None:
        """Record whether the object about to be declared already exists on the real broker.

        Raises `OSError` if the broker is unreachable.
        """
        if vhost != self._real.vhost or not name or (kind, name) in self._created:
            return
        async with self._declare_lock:
            if not await asyncio.to_thread(self._real.control.has, kind, name):
                self._created.add((kind, name))
            elif (kind, name) not in self._created:  # another client may have created it meanwhile
                self.preexisting[f"{kind} {name!r}"] = None

    def _on_event(self, event: Event) -> None:
        """Track server-named queues and deletions for cleanup, and pass the event to `traffic`."""
        if event.vhost != self._real.vhost:
            return
        if isinstance(event, QueueDeclared) and event.server_named:
            self._created.add(("queue", event.queue))
        elif isinstance(event, QueueDeleted):
            self._created.discard(("queue", event.queue))
        elif isinstance(event, ExchangeDeleted):
            self._created.discard(("exchange", event.exchange))
        self.traffic.on_event(event)

    async def _abort(self, numbers: Collection[Hashable]) -> None:
        tasks = [task for number, task in self._clients.items() if number in numbers]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _drain_loop(self) -> None:
        while True:
            for _ in range(CATCH_UP_ITERATIONS):
                await asyncio.sleep(0)
            if not self._declare_lock.locked():
                return
            async with self._declare_lock:  # wait for delayed declarations; more may follow
                pass


class ClientReader(asyncio.StreamReader):
    """A stream reader that wraps a client's reader and rewrites the login for the broker.

    Args:
        reader: The client's reader.
        login: The user and password that replace the guest login. Other logins are unchanged.
        before_declare: Awaited with the virtual host, kind and name before a declaration is
            forwarded.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        login: tuple[str, str],
        before_declare: Callable[[str, ResourceKind, str], Awaitable[None]],
    ) -> None:
        super().__init__()
        self._reader = reader
        self._response = "\0".join(("", *login)).encode()
        self._before_declare = before_declare
        self._next: Callable[[int], Awaitable[bytes]] = self._greeting
        self._vhost = ""
        self._stream: Stream | None = Stream(from_client=True, keep_bodies=False)
        self._stream.set_frame_max(0)

    async def read(self, n: int = -1) -> bytes:
        """Return the next bytes for the broker: the protocol header, the login, then raw data."""
        try:
            data = await self._next(n)
        except asyncio.IncompleteReadError:
            return b""
        await self._inspect(data)
        return data

    async def _greeting(self, _: int) -> bytes:
        data = await self._reader.readexactly(len(PROTOCOL_HEADER))
        self._next = self._login if data.startswith(b"AMQP") else self._reader.read
        return data

    async def _login(self, _: int) -> bytes:
        self._next = self._reader.read
        head = await self._reader.readexactly(7)  # frame header: type, channel and size
        size = int.from_bytes(head[3:], "big")
        if head[0] != METHOD or not 4 <= size <= MAX_LOGIN_FRAME:
            return head
        rest = await self._reader.readexactly(size + 1)
        try:
            method = decode_method(rest[:-1])
        except AMQPError:
            return head + rest
        if isinstance(method, spec.ConnectionStartOk) and _is_guest(method):
            return method_frame(0, method._replace(mechanism="PLAIN", response=self._response))
        return head + rest

    async def _inspect(self, data: bytes) -> None:
        try:
            for command in () if self._stream is None else self._stream.feed(data):
                match command.method:
                    case spec.ConnectionOpen(virtual_host=vhost):
                        self._vhost = vhost
                    case spec.QueueDeclare(queue=name, passive=False):
                        await self._before_declare(self._vhost, "queue", name)
                    case spec.ExchangeDeclare(exchange=name, passive=False):
                        await self._before_declare(self._vhost, "exchange", name)
        except Unreadable:  # the data is still forwarded; the recorder reports the error
            self._stream = None


def _is_guest(method: spec.ConnectionStartOk) -> bool:
    guest = GUEST.encode()
    if method.mechanism == "PLAIN":
        return method.response == b"\0" + guest + b"\0" + guest
    return method.mechanism == "AMQPLAIN" and method.response.count(guest) == 2
