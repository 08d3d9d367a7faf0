"""Clean-up at the exit of the interpreter, after all of the program's own `atexit` functions.

Those may still send messages. `atexit` runs functions in reverse order of registration, so it
cannot put ours after one that was registered before our import, such as `logging.shutdown`. But it
releases the functions once all have run, and threads are still alive at that point.
"""

from __future__ import annotations

import atexit
import threading
from collections.abc import Callable

CLIENTS, CONNECTIONS, EVENT_LOOPS, STORAGE = range(4)
"""The stages of the clean-up, in order."""
TOO_LATE = (
    "cannot reach the broker, because Python is stopping all background threads for the exit. "
    "Make this call earlier, for example from an `atexit` function"
)
_handlers: dict[Callable[[], None], int] = {}
is_registered = True
"""Whether the clean-up is still to come. A `multiprocessing` child discards `atexit` functions."""
has_exited = False
"""Whether the clean-up has begun. Python freezes all daemon threads after it."""


class _AfterExitFunctions:
    _was_called = False

    def __call__(self) -> None:
        self._was_called = True

    def __del__(self) -> None:
        global has_exited, is_registered
        # `atexit` does not call a function that is registered during the exit.
        is_registered, has_exited = False, is_exiting()
        if has_exited or self._was_called:
            for handler in sorted(_handlers, key=_handlers.__getitem__):
                handler()


def at_exit(stage: int, handler: Callable[[], None]) -> None:
    """Register a function, which must not raise, for a stage of the clean-up. Idempotent."""
    _handlers[handler] = stage


def is_exiting() -> bool:
    """Return whether the main thread has ended, so that only other threads and `atexit` remain."""
    return not threading.main_thread().is_alive()


atexit.register(_AfterExitFunctions())
