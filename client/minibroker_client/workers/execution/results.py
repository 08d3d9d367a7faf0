"""The results of handlers, which are the same on threads, in coroutines and in child processes."""

from __future__ import annotations

from dataclasses import dataclass
from inspect import isawaitable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from ...exceptions import DoNotRetry, TimeLimitExceeded
from ..handlers.failures import Failure
from ..handlers.handler import NO_GENERATORS, Handler
from .django_connections import after_coroutine, before_coroutine


@dataclass(slots=True)
class Success:
    """A handler's return value."""

    value: Any


type Result = Success | Failure


async def awaited(value: Any) -> Any:
    """Await a function's result if possible: a decorator can hide a coroutine function."""
    if isawaitable(value):
        before_coroutine()
        try:
            value = await value
            while isinstance(value, CoroutineType):
                value = await value
        finally:
            after_coroutine()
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
