"""Signal handlers for the commands that run until they are stopped."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from ..common.stop_flag import StopFlag

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
SIGHUP: signal.Signals | None = getattr(signal, "SIGHUP", None)
"""The signal that requests a reload; `None` on Windows, which does not have it."""
SLEEP_INTERVAL = 0.1
"""The longest wait, in seconds, of an event loop that signals do not interrupt."""


@contextmanager
def stopped_by_signals(status: int) -> Iterator[StopFlag]:
    """Yield a flag that the first SIGTERM or SIGINT sets. A second signal exits with `status`."""
    stopping = StopFlag()

    def stop(*_: object) -> None:
        if stopping.is_set():
            os._exit(status)
        stopping.set()

    previous = {number: signal.signal(number, stop) for number in STOP_SIGNALS}
    try:
        yield stopping
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def on_signal(
    loop: asyncio.AbstractEventLoop, number: signal.Signals, callback: Callable[[], object]
) -> None:
    """Run `callback` in the event loop whenever the signal arrives."""
    try:
        loop.add_signal_handler(number, callback)
    except NotImplementedError:
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(callback))
        _keep_awake(loop)


def _keep_awake(loop: asyncio.AbstractEventLoop) -> None:
    # On Windows, a signal does not interrupt the loop's wait, and its handler runs only afterwards.
    loop.call_later(SLEEP_INTERVAL, _keep_awake, loop)


def remove_signal_handler(loop: asyncio.AbstractEventLoop, number: signal.Signals) -> None:
    """Remove the event loop's handler for a signal. The caller installs the replacement."""
    with suppress(NotImplementedError):
        loop.remove_signal_handler(number)
