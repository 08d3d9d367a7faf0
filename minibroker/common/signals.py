"""Detection of exceptions raised by signal handlers, which can interrupt the main
thread anywhere.
"""

from __future__ import annotations

import signal
from traceback import walk_tb
from types import CodeType


def raised_by_signal_handler(error: BaseException) -> bool:
    """Return whether an exception came from a signal handler, such as one that enforces a time
    limit.

    Such an exception must propagate to the caller, and does not mean that the interrupted work
    failed.
    """
    handlers = {_code_of(signal.getsignal(each)) for each in signal.valid_signals()}
    return any(frame.f_code in handlers for frame, _ in walk_tb(error.__traceback__))


def _code_of(handler: object) -> CodeType | None:
    handler = getattr(handler, "func", handler)  # Unwrap a functools.partial.
    if not hasattr(handler, "__code__"):
        handler = getattr(type(handler), "__call__", None)  # noqa: B004 -- to get its code object
    return getattr(handler, "__code__", None)
