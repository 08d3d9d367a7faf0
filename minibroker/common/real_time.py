"""Real elapsed time and timeouts, unaffected by tests that freeze the clock."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

from .green import patches_threads

if TYPE_CHECKING:
    import asyncio

# freezegun patches every module attribute that is a `time` function, but not a wrapper around one.
# It may already be active when this module is imported.
monotonic: Callable[[], float] = partial(
    getattr(sys.modules.get("freezegun.api"), "real_monotonic", time.monotonic)
)
"""A `time.monotonic` that freezegun does not freeze."""


class NothingPending(TimeoutError):
    """A `drain` that must not wait has found no event."""


def drain_timeout(timeout: float | None) -> TimeoutError:
    """Return the error for a `drain` whose timeout has expired."""
    kind = NothingPending if timeout == 0 else TimeoutError
    return kind(f"nothing arrived within {timeout} seconds")


@contextmanager
def _signal_wakeup_preserved() -> Iterator[None]:
    """Keep Ctrl-C working in the main thread's event loop.

    On Windows, each loop that is created in the main thread redirects signal wake-ups to itself.
    """
    if sys.platform != "win32" or threading.current_thread() is not threading.main_thread():
        yield
        return
    import signal  # noqa: PLC0415 -- Windows only

    previous = signal.set_wakeup_fd(-1)
    try:
        yield
    finally:
        signal.set_wakeup_fd(-1)
        with suppress(OSError, ValueError):  # the previous descriptor has been closed
            signal.set_wakeup_fd(previous)


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create an asyncio event loop that uses real time, for a background thread.

    A loop that reads a frozen clock even briefly may sleep for years afterwards.
    """
    import asyncio  # noqa: PLC0415 -- most users of this module need no event loop

    from .green_loop import GreenLoop  # noqa: PLC0415 -- imports asyncio

    with _signal_wakeup_preserved():
        loop = GreenLoop() if patches_threads() else asyncio.new_event_loop()
    loop.time = monotonic  # type: ignore[method-assign]  # the clock of the loop's timers
    if hasattr(loop, "_csock"):  # uvloop has none
        loop._write_to_self = partial(_wake_up, loop._csock.send)  # type: ignore[attr-defined]  # private
    return loop


def _wake_up(send: Callable[[bytes], int]) -> None:
    """Wake a loop as asyncio does, but without swallowing a signal handler's `TimeoutError`."""
    try:
        send(b"\0")
    except OSError as error:
        if error.errno is None:  # otherwise the socket is full or closed
            raise


def call_soon_unless_closed(
    loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: object
) -> None:
    """Schedule a callback from any thread. A closed loop is not an error."""
    try:
        loop.call_soon_threadsafe(callback, *args)
    except RuntimeError:
        if not loop.is_closed():
            raise
