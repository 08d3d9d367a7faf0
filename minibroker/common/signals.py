"""Exceptions that the handler of a signal raises, wherever the main thread is just then."""

from __future__ import annotations

import signal
from traceback import walk_tb
from types import CodeType


def raised_by_signal_handler(error: BaseException) -> bool:
    """Whether a signal's handler raised it, as for a time limit: it is for the caller, and says
    nothing of the work that it has interrupted.
    """
    handlers = {_code_of(signal.getsignal(each)) for each in signal.valid_signals()}
    return any(frame.f_code in handlers for frame, _ in walk_tb(error.__traceback__))


def _code_of(handler: object) -> CodeType | None:
    handler = getattr(handler, "func", handler)  # of a functools.partial
    if not hasattr(handler, "__code__"):
        handler = getattr(type(handler), "__call__", None)  # noqa: B004 -- its code is wanted
    return getattr(handler, "__code__", None)
