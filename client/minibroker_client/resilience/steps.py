"""Support for logic that is written once, as coroutines, and shared by both clients.

The asyncio client awaits the coroutines. The blocking client calls them through `run`. Its
transports return results instead of awaitables, so the coroutines never suspend.
"""

from __future__ import annotations

from collections.abc import Coroutine
from inspect import isawaitable
from typing import Any, TypeVar

T = TypeVar("T")


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run one of these coroutines on a blocking transport, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    except RuntimeError as error:
        if isinstance(error.__cause__, StopIteration):  # Python lets none out of a coroutine
            raise error.__cause__ from None
        raise
    raise TypeError("a blocking transport returned an awaitable")


async def resolve(value: Any) -> Any:
    """What a transport returned, awaited if it has to be."""
    return await value if isawaitable(value) else value
