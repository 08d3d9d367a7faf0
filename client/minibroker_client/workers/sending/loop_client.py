"""A blocking client's event loop and connections, in one process."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from minibroker.common.loop_thread import LoopEndedError, LoopThread

from ..destination import Url
from .client import JobClient
from .requests import closed_error


class LoopClient:
    """An asyncio client in a background thread, which also keeps its connections alive."""

    def __init__(self, url: Url, **options: Any) -> None:
        self.client = JobClient(url, **options)
        self._thread = LoopThread("minibroker-rpc", self.client.close)

    @property
    def is_closed(self) -> bool:
        """Whether closing has begun."""
        return self._thread.is_stopped

    def run[T](self, operation: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine of `client` in the loop, and return its result."""
        try:
            return self._thread.call(operation)
        except LoopEndedError:
            raise closed_error() from None

    def close(self) -> None:
        """Fail the pending operations, and disconnect. An interrupt ends only the wait for that."""
        if self.client._is_locked_by_caller():
            self._thread.stop()  # it disconnects after this thread has continued
        else:
            self._thread.close()
