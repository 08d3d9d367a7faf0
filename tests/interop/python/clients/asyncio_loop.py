"""An asyncio event loop in a thread, for the asyncio client libraries."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Coroutine
from typing import Any

from minibroker.common.unix_time import utc_datetime

from .base import TIMEOUT

__all__ = ["LoopThread", "from_pamqp", "to_pamqp"]


class LoopThread:
    """Runs coroutines for synchronous code."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self._changed = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Run a coroutine and return its result. Raises TimeoutError or the coroutine's error."""
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(TIMEOUT)

    def notify(self) -> None:
        """Wake the thread that is blocked in `wait`."""
        self._changed.set()

    def wait(self, timeout: float) -> None:
        """Wait for `notify`."""
        self._changed.wait(timeout)
        self._changed.clear()

    def close(self) -> None:
        """Cancel the remaining tasks and stop the thread. Further calls do nothing."""
        if self.loop.is_closed():
            return
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(TIMEOUT)
        assert not self._thread.is_alive()

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        self.loop.run_forever()
        left = asyncio.all_tasks(self.loop)
        for task in left:
            task.cancel()
        self.loop.run_until_complete(asyncio.gather(*left, return_exceptions=True))
        # Transports close their sockets one event-loop iteration after `close`.
        self.loop.run_until_complete(_run_iterations(3))
        self.loop.close()


async def _run_iterations(number: int) -> None:
    for _ in range(number):
        await asyncio.sleep(0)


def to_pamqp(properties: dict[str, Any] | None) -> dict[str, Any]:
    """Convert properties to the names and types of pamqp, which several libraries use."""
    sent = dict(properties or {})
    if "type" in sent:
        sent["message_type"] = sent.pop("type")
    if "timestamp" in sent:
        sent["timestamp"] = utc_datetime(sent["timestamp"])
    if "headers" in sent:
        headers = sent["headers"].items()
        sent["headers"] = {
            key: bytearray(value) if isinstance(value, bytes) else value for key, value in headers
        }
    return sent


def from_pamqp(properties: dict[str, Any]) -> dict[str, Any]:
    """Return the properties that are set, under their AMQP names."""
    received = {
        key: value for key, value in properties.items() if value is not None and value != ""
    }
    if "message_type" in received:
        received["type"] = received.pop("message_type")
    if "timestamp" in received:
        received["timestamp"] = int(received["timestamp"].timestamp())
    return received
