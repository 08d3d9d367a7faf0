"""Calls whose result can be awaited, wrapped in a task, or used in `async with`."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Generator
from functools import cached_property
from typing import Any, Protocol, TypeVar


class _Closable(Protocol):
    async def close(self) -> None: ...


F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T", bound=_Closable)


class Pending(Coroutine[Any, Any, T]):
    """A connection or channel to be opened. Await it, wrap it in a task, or use `async with`."""

    _opened: T

    def __init__(self, open_: Callable[[], Coroutine[Any, Any, T]]) -> None:
        self._open = open_

    def __await__(self) -> Generator[Any, None, T]:
        return self._open().__await__()

    async def __aenter__(self) -> T:
        self._opened = await self._open()
        return self._opened

    async def __aexit__(self, *_: object) -> None:
        await self._opened.close()

    @cached_property
    def _coroutine(self) -> Coroutine[Any, Any, T]:
        """The coroutine that a task drives through `send`, `throw` and `close`."""
        return self._open()

    def send(self, value: Any) -> Any:
        """Resume the coroutine."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an error in the coroutine."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Abandon the attempt to open."""
        self._coroutine.close()


def mark_coroutine_function(function: F) -> F:
    """Mark a function that returns a `Pending`, so that `unittest.mock` makes it awaitable."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function
