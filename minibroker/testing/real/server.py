"""The real broker of a test run: one control connection, and one proxy per test."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

from ...common.failures import FailureLog
from ...common.real_time import new_event_loop
from ...common.urls import read_url
from ...model.users import GUEST
from ...recording.proxy import Upstream
from ...server.hosting import run_to_end
from .control_connection import ControlConnection

T = TypeVar("T")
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
        self._loop = new_event_loop()
        self._stop = asyncio.Event()
        self._thread = threading.Thread(target=self._run, name="minibroker-real", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        run_to_end(self._loop, self._until_closed(), FailureLog().report)

    async def _until_closed(self) -> None:
        await self._stop.wait()

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the proxies' event loop and return its result, or time out."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(CALL_TIMEOUT)

    def close(self) -> None:
        """Stop the event loop and close the control connection. Idempotent."""
        if self._thread.is_alive():
            self.run(self._loop.shutdown_default_executor())
            self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join()
            self.control.close()

    def __repr__(self) -> str:
        return f"<RealServer {self.product} at {self.url}>"
