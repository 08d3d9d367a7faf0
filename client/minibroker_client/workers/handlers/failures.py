"""A handler's error rules, and their verdict on an exception."""

from __future__ import annotations

import threading
import traceback
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR

from minibroker.common.signals import raised_by_signal_handler

from ...exceptions import DoNotRetry, SendManyError, SerializationError
from ..messages.models import drop_private_cause

type ErrorClasses = tuple[type[BaseException], ...]
MAX_TEXT_LENGTH, MAX_TRACE_LENGTH = 1000, 4000
"""Limits in characters, because all headers together must fit into one frame."""
SUSPENDABLE = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR
STOP_LAG = 3.0
"""Seconds that an application may take to stop its worker after a signal, or a client's `close`."""
CTRL_C_LAG = 60.0
"""A main loop may check its flag rarely. SIGTERM gets less time, because handlers also send it."""
STOP_LAG_BY_STATUS = {
    **dict.fromkeys((-2, 130, 0xC000013A), CTRL_C_LAG),
    **dict.fromkeys((-15, 143), STOP_LAG),
    255: 0.5,  # ffmpeg's, but other programs use it for errors
}
"""The exit statuses after Ctrl-C or SIGTERM: of a program, of its shell, and on Windows."""


@dataclass(slots=True)
class ErrorRules:
    """All decisions that depend on the class of an exception.

    An exception never leaves its process, so each child process has a pickled copy of the rules.
    """

    expected: ErrorClasses = ()
    """The exceptions that are an ordinary answer to a call."""

    def describe(self, error: BaseException) -> Failure:
        """Apply the rules to an exception, and remove the causes that must not be logged."""
        for each in error_chain(error):
            drop_private_cause(each)
        kind, text = type(error), ""
        with suppress(BaseException):  # the application's `__str__` has a bug
            text = _encodable(str(error)[:MAX_TEXT_LENGTH])
        names = [each.__name__ for each in kind.__mro__[:-1] if isinstance(error, self.expected)]
        lags = [lag for each in error_chain(error) if (lag := _stop_lag_of(each)) is not None]
        cause = error.__cause__ if isinstance(error, SendManyError) else error
        try:
            trace, original = traceback.format_exception(error), error
        except Exception:  # noqa: BLE001 -- a `__getattr__` has a bug, on which loggers fail too
            trace = [*traceback.format_tb(error.__traceback__), f"{kind.__name__}: {text}\n"]
            original = None
        return Failure(
            kind.__module__, kind.__name__, text, "".join(trace),
            isinstance(cause, DoNotRetry | SerializationError), names,
            max(lags, default=None), original,
        )  # fmt: skip


@dataclass(slots=True)
class Failure:
    """The description of an exception, which is made in the process that raised it.

    Many exceptions fail or change when they are unpickled, so a child sends only the description.
    """

    module: str
    name: str
    text: str
    full_trace: str
    is_permanent: bool
    expected_as: list[str]
    """If the handler has declared the exception, the names of its class and its base classes."""
    stop_lag: float | None
    """If the exception is typical of a stop, the seconds by which it can precede that stop."""
    original: BaseException | None

    @staticmethod
    def of(error: BaseException) -> Failure:
        """Describe an error of the worker itself, to which no handler's rules apply."""
        return ErrorRules().describe(error)

    @property
    def trace(self) -> str:
        """The end of the traceback."""
        return _encodable(self.full_trace[-MAX_TRACE_LENGTH:])

    @property
    def for_logging(self) -> BaseException:
        """The exception for logs and spans. It may only imitate the class and text."""
        if self.original is not None:
            return self.original
        error: Exception = type(self.name, (Exception,), {"__module__": self.module})(self.text)
        error.add_note(f"\nOriginal traceback:\n{self.full_trace.rstrip()}")
        return error

    def free_locals(self) -> None:
        """Free the variables of the attempt, even if a cycle or a log record retains the error."""
        error, self.original = self.original, None
        for each in error_chain(error):
            for frame, _ in traceback.walk_tb(each.__traceback__):
                # Clearing the frame of a suspended coroutine would close it, and tasks that await
                # the same future share its exception.
                if not frame.f_code.co_flags & SUSPENDABLE:
                    with suppress(RuntimeError):  # it is still executing
                        frame.clear()


def ends_the_program(error: BaseException) -> bool:
    """Return whether an exception is a signal's request to end the program, and not a failure."""
    if isinstance(error, KeyboardInterrupt):  # Python's own handler leaves no frame
        return threading.current_thread() is threading.main_thread()
    return isinstance(error, SystemExit) and raised_by_signal_handler(error)


def typical_of_stop[E: BaseException](error: E, lag: float = STOP_LAG) -> E:
    """Mark an error that is no fault of a handler, if its worker stops within `lag` seconds."""
    vars(error)["_stop_lag"] = lag
    return error


def _stop_lag_of(error: BaseException) -> float | None:
    fields = vars(error)
    if isinstance(status := fields.get("returncode"), int):  # as in `CalledProcessError`
        return STOP_LAG_BY_STATUS.get(status)
    return fields.get("_stop_lag")


def error_chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception, its causes and contexts, and the members of exception groups."""
    pending = [error]
    seen: set[int] = set()
    while pending:
        if (each := pending.pop()) is not None and id(each) not in seen:
            seen.add(id(each))
            yield each
            pending += (each.__cause__, each.__context__)
            pending += each.exceptions if isinstance(each, BaseExceptionGroup) else ()


def _encodable(text: str) -> str:
    """Escape lone surrogates, which UTF-8 cannot encode."""
    return text.encode(errors="backslashreplace").decode()
