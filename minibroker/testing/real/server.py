"""A real broker for a run of tests: reached once, with a proxy in front of it for each test."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

from ...common.failures import Failures
from ...common.real_time import new_event_loop
from ...common.urls import read_url
from ...model.users import GUEST
from ...recording.proxy import Upstream
from ...server.hosting import run_to_end
from .control_connection import ControlConnection

T = TypeVar("T")
LONGEST = 60.0
"""Seconds after which a proxy whose broker does not answer is given up."""


class RealServer:
    """A real broker, and the event loop of the proxies in front of it. Thread-safe."""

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
