"""A handler's error rules, and their verdict on an exception."""

from __future__ import annotations

import threading
import traceback
from contextlib import suppress
from dataclasses import dataclass
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR

from minibroker.common.signals import raised_by_signal_handler

from ...dead_lettering.description import Description, describe, error_chain
from ...exceptions import DoNotRetry, SendManyError, SerializationError

type ErrorClasses = tuple[type[BaseException], ...]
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
        plain, kind = describe(error), type(error)
        names = [each.__name__ for each in kind.__mro__[:-1] if isinstance(error, self.expected)]
        lags = [lag for each in error_chain(error) if (lag := _stop_lag_of(each)) is not None]
        cause = error.__cause__ if isinstance(error, SendManyError) else error
        return Failure(
            plain.module, plain.name, plain.text, plain.full_trace, plain.original,
            isinstance(cause, DoNotRetry | SerializationError), names, max(lags, default=None),
        )  # fmt: skip


@dataclass(slots=True)
class Failure(Description):
    """The description of an exception, which is made in the process that raised it.

    Many exceptions fail or change when they are unpickled, so a child sends only the description.
    """

    is_permanent: bool
    expected_as: list[str]
    """If the handler has declared the exception, the names of its class and its base classes."""
    stop_lag: float | None
    """If the exception is typical of a stop, the seconds by which it can precede that stop."""

    @staticmethod
    def of(error: BaseException) -> Failure:
        """Describe an error of the worker itself, to which no handler's rules apply."""
        return ErrorRules().describe(error)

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
