"""The results of handlers, including those which show that a handler has not run yet."""

from __future__ import annotations

from dataclasses import dataclass
from inspect import isawaitable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from ...exceptions import DoNotRetry, TimeLimitExceeded
from ..handlers import NO_GENERATORS, Handler


@dataclass(slots=True)
class Result:
    """A return value or an exception. Unlike a future, it can hold any exception."""

    value: Any
    error: BaseException | None

    def unwrap(self) -> Any:
        """Return the value or raise the exception. Call this only once."""
        if self.error is None:
            return self.value
        try:
            raise self.error
        finally:
            self.error = None  # a reference cycle would keep the handler's locals alive


async def awaited(value: Any) -> Any:
    """Await a plain function's result if possible: a decorator can hide a coroutine function."""
    return await completed(await value if isawaitable(value) else value)


async def completed(value: Any) -> Any:
    """Run a coroutine that a handler has returned, and reject a generator."""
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
