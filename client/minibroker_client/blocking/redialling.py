"""Reconnects for an event loop that must not block.

A timer thread waits and opens the transport connection, which can take `connect_timeout`. The
loop's thread then restores declarations, channels and consumers, because that may run the
application's callbacks.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

from ..exceptions import OperationalError
from ..lifecycle.reconnect import Backoff
from ..lifecycle.steps import TRANSPORT_ERRORS
from ..transport.base import Connection as TransportConnection


class Reconnectable(Protocol):
    """The members of a `Connection` that a `Redialler` uses."""

    transport_options: dict[str, Any]

    @property
    def recoverable_connection_errors(self) -> tuple[type[Exception], ...]:
        """The errors that are retried."""
        ...

    @property
    def url_count(self) -> int:
        """The number of URLs in one round of failover."""
        ...

    def maybe_switch_next(self) -> None:
        """Switch to the next failover URL."""


class Redialler:
    """The attempts to end one outage. The first attempt starts immediately.

    Args:
        connection: The connection that was lost.
        dial: Opens a transport connection. Called in a timer thread.
        adopt: Restores the connection's state on a transport connection, or closes it.
        wake: Called in the timer thread when `step` has a result to handle.
    """

    def __init__(
        self,
        connection: Reconnectable,
        dial: Callable[[], TransportConnection],
        adopt: Callable[[TransportConnection], None],
        wake: Callable[[], None],
    ) -> None:
        self._connection = connection
        self._dial, self._adopt, self._wake = dial, adopt, wake
        self._backoff = Backoff.for_recovery(connection.transport_options)
        self._results: deque[TransportConnection | Exception] = deque()
        self._closed = False
        self._schedule(0)

    def step(self) -> bool:
        """Handle a finished attempt, if any, and return whether it restored the connection.

        Raises:
            OperationalError: `max_retries` was reached. An error that retrying cannot resolve is
                raised as it is. No further attempt follows either.
        """
        try:
            result = self._results.popleft()
        except IndexError:
            return False
        try:
            if isinstance(result, Exception):
                raise result
            self._adopt(result)
        except self._connection.recoverable_connection_errors as error:
            self._retry(error)
            return False
        return True

    def close(self) -> None:
        """Make no further attempts, and close a transport connection that was not adopted."""
        self._closed = True
        self._timer.cancel()
        with suppress(IndexError, *TRANSPORT_ERRORS):
            if not isinstance(result := self._results.popleft(), Exception):
                result.close()

    def _retry(self, error: Exception) -> None:
        options, urls = self._connection.transport_options, self._connection._engine.url_count
        limit = options.get("max_retries")
        if limit is not None and self._backoff.failures >= max(limit, urls - 1):
            raise OperationalError(str(error)) from error
        delay = self._backoff.next_delay(urls)
        self._connection.maybe_switch_next()
        self._schedule(delay)
        if (errback := options.get("errback")) is not None:
            errback(error, delay)

    def _schedule(self, delay: float) -> None:
        self._timer = threading.Timer(delay, self._attempt)
        self._timer.name, self._timer.daemon = "minibroker-reconnect", True
        self._timer.start()

    def _attempt(self) -> None:
        if self._closed:
            return
        try:
            self._results.append(self._dial())
        except Exception as error:  # noqa: BLE001 -- raised by `step`
            self._results.append(error)
        if self._closed:
            self.close()
        else:
            self._wake()
