"""Detection of exceptions raised by signal handlers, which can interrupt the main
thread anywhere.
"""

from __future__ import annotations

import signal
import sys
from contextlib import suppress
from traceback import walk_tb
from types import CodeType, TracebackType

from .real_time import NothingPending

SIGNALS = tuple(signal.valid_signals())


def raised_by_signal_handler(error: BaseException) -> bool:
    """Return whether an exception came from a signal handler, such as one that enforces a time
    limit.

    Such an exception must propagate to the caller, and does not mean that the interrupted work
    failed.
    """
    if isinstance(error, NothingPending):  # a program that polls raises many of these
        return False
    called = {frame.f_code for frame, _ in walk_tb(error.__traceback__)}
    handlers = filter(callable, map(signal.getsignal, SIGNALS))
    return len(called) > 1 and not called.isdisjoint(map(_code_of, handlers))


def is_interrupt(error: BaseException) -> bool:
    """Return whether an exception must take precedence over an earlier, ordinary one."""
    return not isinstance(error, Exception) or raised_by_signal_handler(error)


def reraise_interrupt() -> None:
    """Raise the exception that is being handled again if it came from a signal handler.

    Call this first in an `except` block that would otherwise suppress, retry or convert it.
    """
    if (error := sys.exception()) is not None and raised_by_signal_handler(error):
        raise error


class suppress_errors(suppress):  # noqa: N801 -- named like its base class
    """Like `contextlib.suppress`, but an exception from a signal handler propagates."""

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        if error is None:
            return False
        return super().__exit__(kind, error, traceback) and not raised_by_signal_handler(error)


def _code_of(handler: object) -> CodeType | None:
    handler = getattr(handler, "func", handler)  # Unwrap a functools.partial.
    if not hasattr(handler, "__code__"):
        handler = getattr(type(handler), "__call__", None)  # noqa: B004 -- to get its code object
    return getattr(handler, "__code__", None)
