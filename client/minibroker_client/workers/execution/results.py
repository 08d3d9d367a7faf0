"""The results of handlers, which are the same on threads, in coroutines and in child processes."""

from __future__ import annotations

import traceback
from contextlib import suppress
from dataclasses import dataclass
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR, isawaitable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Self, TypeAlias

from ...exceptions import DoNotRetry, SerializationError, TimeLimitExceeded
from ..handlers import NO_GENERATORS, ErrorClasses, Handler

MAX_TEXT_LENGTH, MAX_TRACE_LENGTH = 1000, 4000
"""Limits in characters, because all headers together must fit into one frame."""
SUSPENDABLE = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR


@dataclass(slots=True)
class Success:
    """A handler's return value."""

    value: Any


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
    original: BaseException | None

    @classmethod
    def of(cls, error: BaseException, expected: ErrorClasses = ()) -> Self:
        """Describe an exception."""
        kind, text = type(error), ""
        with suppress(Exception):  # the application's `__str__` has a bug
            text = _encodable(str(error)[:MAX_TEXT_LENGTH])
        names = [each.__name__ for each in kind.__mro__[:-1] if isinstance(error, expected)]
        return cls(
            kind.__module__, kind.__name__, text, "".join(traceback.format_exception(error)),
            isinstance(error, DoNotRetry | SerializationError), names, error,
        )  # fmt: skip

    @property
    def trace(self) -> str:
        """The end of the traceback."""
        return _encodable(self.full_trace[-MAX_TRACE_LENGTH:])

    @property
    def exception(self) -> BaseException:
        """The exception for logs and spans. That of a child has the same class name and text."""
        if self.original is not None:
            return self.original
        error: Exception = type(self.name, (Exception,), {"__module__": self.module})(self.text)
        error.add_note(f"\nIn the child process:\n{self.full_trace.rstrip()}")
        return error

    def free_locals(self) -> None:
        """Free the variables of the attempt, even if a cycle or a log record retains the error."""
        pending, self.original = [self.original], None
        seen: set[int] = set()
        while pending:
            if (each := pending.pop()) is not None and id(each) not in seen:
                seen.add(id(each))
                pending += (each.__cause__, each.__context__)
                pending += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
                for frame, _ in traceback.walk_tb(each.__traceback__):
                    # Clearing the frame of a suspended coroutine would close it, and tasks that
                    # await the same future share its exception.
                    if not frame.f_code.co_flags & SUSPENDABLE:
                        with suppress(RuntimeError):  # it is still executing
                            frame.clear()


Result: TypeAlias = Success | Failure


def _encodable(text: str) -> str:
    """Escape lone surrogates, which UTF-8 cannot encode."""
    return text.encode(errors="backslashreplace").decode()


async def awaited(value: Any) -> Any:
    """Await a function's result if possible: a decorator can hide a coroutine function."""
    if isawaitable(value):
        value = await value
    while isinstance(value, CoroutineType):
        value = await value
    return reject_generator(value)


def reject_generator(value: Any) -> Any:
    """Return a handler's result, unless it is a generator with code that has not run."""
    inner = getattr(value, "gen", None) if type(value).__module__ == "contextlib" else value
    if (isinstance(inner, GeneratorType) and inner.gi_frame is not None) or (
        isinstance(inner, AsyncGeneratorType) and inner.ag_frame is not None
    ):
        raise DoNotRetry(NO_GENERATORS)
    return value


def time_limit_error(handler: Handler) -> TimeLimitExceeded:
    """Build the failure of an attempt that has taken too long."""
    return TimeLimitExceeded(
        f"the handler of queue {handler.queue!r} did not finish within {handler.timeout:g} s"
    )
