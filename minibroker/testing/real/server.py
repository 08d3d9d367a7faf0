"""A real broker for a run of tests: reached once, with a proxy in proxy of it for each test."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Collection, Coroutine, Hashable
from collections.abc import Set as AbstractSet
from typing import Any, TypeVar
from urllib.parse import quote

from ...common.failures import Failures
from ...common.real_time import new_event_loop
from ...common.urls import read_url
from ...recording import ProxySettings
from ...recording.events import Event
from ...recording.proxy import Upstream
from ...server.hosting import run_to_end
from ..waiting.pika_connections import wait_until_sent
from .control_connection import ControlConnection
from .real_proxy import GUEST, CreatedObjects, RealProxy
from .traffic import Traffic

T = TypeVar("T")
PATIENCE = 1.0
"""Seconds for a client to write what it was told to send."""
LONGEST = 60.0
"""Seconds after which a proxy whose broker does not answer is given up."""


class RealServer:
    """A real broker, and the event loop of the proxies in proxy of it. Thread-safe."""

    def __init__(self, url: str) -> None:
        """Raises ValueError for another URL than `amqp://` and `amqps://`, and OSError when the
        broker cannot be reached or does not take the login. Neither text has the password.
        """
        self.url = Upstream.parse(url).url
        """Without user and password."""
        parts = read_url(url)
        self.vhost = parts.vhost or "/"
        self.login = parts.user or GUEST, parts.password or GUEST
        self.url_with_login = url
        self.control = ControlConnection(url)
        self.product = self.control.product()
        """Such as "RabbitMQ 3.13.7"."""
        self._loop = new_event_loop()
        self._stop = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="minibroker-real", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        run_to_end(self._loop, self._until_closed(), Failures().tell)

    async def _until_closed(self) -> None:
        await self._stop.wait()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the loop of the proxies, and wait for it. Raises TimeoutError."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(LONGEST)

    def close(self) -> None:
        """End the loop and the connection. Twice does nothing."""
        if self._thread.is_alive():
            self.run(self._loop.shutdown_default_executor())
            self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join()
            self.control.close()

    def __repr__(self) -> str:
        return f"<RealServer {self.product} at {self.url}>"


class ClientProxy:
    """The proxy of one test, what goes through it, and what was made through it. Thread-safe."""

    def __init__(self, server: RealServer) -> None:
        self._server = server
        self.traffic = Traffic(server.vhost)
        self.created = CreatedObjects(server.control, server.vhost)
        settings = ProxySettings(now=lambda: time.time() * 1000)
        self._proxy = RealProxy(
            server.url_with_login, self._take, self.created.declaring, server.login, settings
        )
        server.run(self._proxy.start())
        where = f"{GUEST}:{GUEST}@{settings.host}:{self._proxy.port}"
        self.url = f"amqp://{where}/{quote(server.vhost, safe='')}"
        """Where clients reach it, as nobody in particular."""

    def _take(self, event: Event) -> None:
        self.created.take(event)
        self.traffic.take(event)

    def catch_up(self) -> None:
        """Return when everything was seen that clients had sent by now."""
        wait_until_sent(PATIENCE)
        self._server.run(self._proxy.caught_up())

    def connections(self) -> set[Hashable]:
        """The numbers of the connections that are open."""
        return set(self._proxy.clients.copy())

    def consume(self, connections: AbstractSet[Hashable]) -> bool:
        """Whether one of these has a consumer."""
        return not self.traffic.consuming.isdisjoint(connections)

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Which of these queues nobody consumes."""
        states = self._server.control.states(queues)
        return [name for name in queues if name not in states or not states[name].consumer_count]

    def end(self, connections: AbstractSet[Hashable]) -> None:
        """Cut these connections."""
        self._server.run(self._proxy.cut(connections))

    def close(self) -> None:
        """End all connections and delete what was made. Twice does nothing. Raises OSError."""
        self._server.run(self._proxy.close())
        self.created.delete()
