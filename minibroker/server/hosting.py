"""A server in a thread of its own, or in the event loop of an application."""

from __future__ import annotations

import asyncio
import logging
import math
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Self, TypeVar

from ..common import real_time
from .listener import Server
from .settings import ServerSettings

if TYPE_CHECKING:
    from ..broker.broker import Broker
    from ..management import HostedApp

RETRY = 0.05
"""Seconds after which a loop that failed goes on."""
T = TypeVar("T")
ALIVE = 0.5
"""Seconds after which a thread that asks looks whether there is anybody to answer."""
PATIENCE = 5.0
"""Seconds that clients have to answer when a server ends."""
logger = logging.getLogger("minibroker.server")


def new_event_loop(uvloop: bool | None = None) -> asyncio.AbstractEventLoop:
    """A new loop. `uvloop`: True for uvloop's, False for asyncio's, None for the one there is.

    Raises ImportError that says what to install when uvloop is asked for and not there.
    """
    if uvloop is False:
        return real_time.new_event_loop()
    try:
        import uvloop as installed  # noqa: PLC0415 -- an optional dependency
    except ImportError:
        if uvloop:
            raise ImportError("uvloop is not installed: pip install 'minibroker[speed]'") from None
        return real_time.new_event_loop()
    loop: asyncio.AbstractEventLoop = installed.new_event_loop()
    return loop


def tell_failures(
    loop: asyncio.AbstractEventLoop, failed: Callable[[str, Exception], None]
) -> None:
    """Let `failed` hear what callbacks of a loop raise: asyncio logs it again and again."""

    def handle(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error, message = context.get("exception"), context["message"]
        if isinstance(error, Exception):
            failed(f"the loop of a server goes on, but in it something ({message})", error)
        else:
            logger.warning("in the loop of a server: %s", message)

    loop.set_exception_handler(handle)


def run_to_end(
    loop: asyncio.AbstractEventLoop,
    serving: Coroutine[Any, Any, None],
    failed: Callable[[str, BaseException], None],
) -> None:
    """Run a loop, in a thread of its own, until a coroutine has ended; then close it.

    What ends the loop from within, such as the SystemExit of a callback, does not end what it
    serves: `failed` hears of it, and it goes on.
    """
    asyncio.set_event_loop(loop)
    tell_failures(loop, failed)
    task = loop.create_task(serving)
    try:
        while not task.done():
            try:
                loop.run_until_complete(task)
            except BaseException as error:  # noqa: BLE001 -- it is told
                failed("the loop of a server", error)
                time.sleep(RETRY)
    finally:
        loop.close()


@dataclass(slots=True)
class Address:
    """Where to listen: a host and a port, or the path of a Unix socket; with TLS or without."""

    host: str
    port: int
    unix: str | None
    tls: ssl.SSLContext | None
    mqtt: int | None = None
    """Another port of the host, for clients of MQTT."""

    async def listen(self, server: Server) -> None:
        """Let a server listen here. Raises OSError, and then the server is closed."""
        try:
            if self.unix is not None:
                await server.listen_unix(self.unix)
            else:
                await server.listen(self.host, self.port, tls=self.tls)
            if self.mqtt is not None:
                await server.listen_mqtt(self.host, self.mqtt, tls=self.tls)
        except BaseException:
            await server.close()
            raise
        users = server.broker.users.by_name.values()
        if users and self.tls is None and all(user.password is None for user in users):
            logger.warning(
                "nobody can log in: the users %s have no password; "
                "Broker.change_password gives one",
                ", ".join(repr(user.name) for user in users),
            )


class HostedServer:
    """A server with a thread and an event loop of its own. Thread-safe; `with` closes it."""

    def __init__(
        self,
        broker: Broker,
        address: Address,
        settings: ServerSettings | None = None,
        uvloop: bool | None = None,
    ) -> None:
        """Returns when it listens. Raises OSError, and ImportError for a loop that is not there."""
        self._loop = new_event_loop(uvloop)
        self._stop = asyncio.Event()
        self._started: Future[Server] = Future()
        self._patience = PATIENCE
        self.management: HostedApp | None = None
        """The HTTP API that was asked for with it, and ends with it."""
        self._thread = threading.Thread(
            target=self._run,
            args=(broker, address, settings),
            name="minibroker-server",
            daemon=True,
        )
        self._thread.start()
        if self._started.exception() is not None:
            self._thread.join()
        self._server = self._started.result()

    @property
    def urls(self) -> list[str]:
        """All addresses that it listens on."""
        return list(self._server.urls)

    @property
    def url(self) -> str:
        """Where clients reach it, such as `amqp://127.0.0.1:5672`."""
        return self.urls[0]

    @property
    def native_urls(self) -> list[str]:
        """All addresses, for clients of the native protocol."""
        return list(self._server.native_urls)

    @property
    def native_url(self) -> str:
        """Where they reach it, such as `minibroker://127.0.0.1:5672`."""
        return self.native_urls[0]

    @property
    def mqtt_url(self) -> str | None:
        """Where clients of MQTT reach it, such as `mqtt://127.0.0.1:1883`; None without that."""
        return next(iter(self._server.mqtt_urls), None)

    @property
    def management_url(self) -> str | None:
        """Where the HTTP API is, such as `http://127.0.0.1:15672`; None without one."""
        return None if self.management is None else self.management.url

    def ask(self, question: Callable[[Server], T], timeout: float = math.inf) -> T:
        """Call a function with the server in its loop, between two turns, and return its result.

        Not to be called in that loop. Raises what the function raises, RuntimeError after `close`,
        and TimeoutError when the loop is busy for `timeout` seconds.
        """
        answer: Future[T] = Future()

        def ask() -> None:
            try:
                answer.set_result(question(self._server))
            except BaseException as error:  # noqa: BLE001 -- it is raised in the thread that asks
                answer.set_exception(error)

        self._loop.call_soon_threadsafe(ask)
        while not wait([answer], min(ALIVE, timeout)).done:
            timeout -= ALIVE
            if timeout <= 0:
                raise TimeoutError("the loop of the server is busy")
            if not self._thread.is_alive() and not answer.done():
                raise RuntimeError("the server is closed")
        return answer.result()

    def tell(self, function: Callable[[Server], object]) -> None:
        """Call a function with the server in its loop, soon, without waiting for that."""
        self._loop.call_soon_threadsafe(function, self._server)

    def close(self, timeout: float = PATIENCE) -> None:
        """Stop listening, tell every client, and return when all are gone. Twice does nothing.

        `timeout` is how many seconds they have to answer.
        """
        if self.management is not None:
            self.management.close()
        if self._thread.is_alive():
            self._patience = timeout
            with suppress(RuntimeError):  # the loop is closed, and its thread ends
                self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join()

    def _run(self, broker: Broker, address: Address, settings: ServerSettings | None) -> None:
        try:
            run_to_end(self._loop, self._main(broker, address, settings), broker.model.failed)
        finally:
            broker.forget(self.close)
            if not self._started.done():
                self._started.set_exception(RuntimeError("the loop of the server has failed"))

    async def _main(
        self, broker: Broker, address: Address, settings: ServerSettings | None
    ) -> None:
        try:
            server = Server(broker, settings)
            await address.listen(server)
        except BaseException as error:  # noqa: BLE001 -- it is raised in the thread that waits
            self._started.set_exception(error)
            return
        self._started.set_result(server)
        await self._stop.wait()
        await server.close(self._patience)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<HostedServer {' '.join(self.urls)}>"


class Serving:
    """What `Broker.serve` returns: `await` it, or `async with` it for a server that ends."""

    def __init__(
        self, broker: Broker, address: Address, settings: ServerSettings | None = None
    ) -> None:
        self._broker = broker
        self._address = address
        self._settings = settings
        self._server: Server | None = None

    def __await__(self) -> Generator[None, None, Server]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Server:
        server = self._server = Server(self._broker, self._settings)
        await self._address.listen(server)
        self._broker.on_close(server.close_soon)
        return server

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        await self._server.close()
