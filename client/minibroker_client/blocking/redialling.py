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
from math import inf

from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt

from ..exceptions import OperationalError
from ..transport.base import ClientConnection
from ..transport.steps import TRANSPORT_ERRORS
from .engine import Engine, Lifecycle


class Redialler:
    """The attempts to end one outage. The first attempt starts immediately.

    Args:
        engine: The engine of the connection that was lost.
        lifecycle: The lifecycle to restore.
        wake: Called in the timer thread when `step` has work to do.
    """

    def __init__(self, engine: Engine, lifecycle: Lifecycle, wake: Callable[[], None]) -> None:
        self._engine, self._lifecycle, self._wake = engine, lifecycle, wake
        retry = engine.settings.background_retry
        self._outage = engine.recovery(retry, monotonic())
        self._longest_wait = 1.0 if retry.callbacks else inf
        self._results: deque[ClientConnection | Exception | None] = deque()
        """The outcome of an attempt, or `None` after one second of a longer delay."""
        self._closed = False
        self._schedule()

    def step(self) -> bool:
        """Handle a finished attempt, if any, and return whether it restored the connection.

        Raises:
            OperationalError: A retry limit was reached. An error that retrying cannot resolve is
                raised as it is. No further attempt follows either.
        """
        try:
            result = self._results.popleft()
        except IndexError:
            return False
        if result is None:
            self._schedule()
            self._outage.run_callbacks()
            return False
        try:
            if isinstance(result, Exception):
                raise result
            self._engine.adopt(self._lifecycle, result)
        except self._engine.temporary_errors as error:
            reraise_interrupt()
            self._retry(error)
            return False
        return True

    def close(self) -> None:
        """Make no further attempts, and close a transport connection that was not adopted."""
        self._closed = True
        self._timer.cancel()
        with suppress(IndexError, *TRANSPORT_ERRORS):
            result = self._results.popleft()
            if result is not None and not isinstance(result, Exception):
                result.close()

    def _retry(self, error: Exception) -> None:
        try:
            if self._outage.after_failure(error, monotonic()) is None:
                self._closed = True
                raise OperationalError(str(error)) from error
        finally:
            self._schedule()  # also after an error in `errback`, which an event loop only logs

    def _schedule(self) -> None:
        if self._closed:
            return
        delay = self._outage.next_attempt - monotonic()
        wait = min(delay, self._longest_wait)
        self._timer = threading.Timer(wait, self._on_timer, (wait == delay,))
        self._timer.name, self._timer.daemon = "minibroker-reconnect", True
        self._timer.start()

    def _on_timer(self, is_due: bool) -> None:
        if self._closed:
            return
        try:
            timeout = self._outage.attempt_timeout(monotonic())
            self._results.append(self._engine.dial(timeout) if is_due else None)
        except Exception as error:  # noqa: BLE001 -- raised by `step`
            self._results.append(error)
        if self._closed:
            self.close()
        else:
            self._wake()
