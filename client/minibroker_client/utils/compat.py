"""What differs between environments: green threads, forks, files without a descriptor."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cache, wraps
from importlib.metadata import EntryPoint, entry_points
from io import UnsupportedOperation
from multiprocessing.util import register_after_fork
from typing import Any

__all__ = [
    "FILENO_ERRORS",
    "coro",
    "detect_environment",
    "entrypoints",
    "fileno",
    "maybe_fileno",
    "nested",
    "register_after_fork",
]

FILENO_ERRORS = (AttributeError, ValueError, UnsupportedOperation)
"""What `fileno` raises for what has no descriptor."""


def coro(gen: Callable[..., Any]) -> Callable[..., Any]:
    """Make a generator function go to its first `yield` when it is called, ready for `send`."""

    @wraps(gen)
    def started(*args: Any, **kwargs: Any) -> Any:
        generator = gen(*args, **kwargs)
        next(generator)
        return generator

    return started


@cache
def detect_environment() -> str:
    """`eventlet` or `gevent` if its green sockets are Python's, else `default`."""
    import socket  # noqa: PLC0415 -- who only wants the names above needs none

    for name, home in (("eventlet", "eventlet.greenio"), ("gevent", "gevent")):
        if name in sys.modules and socket.socket.__module__.startswith(home):
            return name
    return "default"


def entrypoints(namespace: str) -> Iterator[tuple[EntryPoint, Any]]:
    """The entry points of a group, each with what it leads to."""
    return ((point, point.load()) for point in entry_points(group=namespace))


def fileno(f: Any) -> int:
    """The descriptor of a file, or the number itself; one of `FILENO_ERRORS` without any."""
    if f is None:
        raise ValueError("None has no file descriptor")
    number: int = f if isinstance(f, int) else f.fileno()
    return number


def maybe_fileno(f: Any) -> int | None:
    """The same, with None for what has none."""
    try:
        return fileno(f)
    except FILENO_ERRORS:
        return None


@contextmanager
def nested(*managers: AbstractContextManager[Any]) -> Iterator[list[Any]]:
    """Enter context managers in turn, and hand out what each gives: `as [x, y]`."""
    with ExitStack() as stack:
        yield [stack.enter_context(manager) for manager in managers]
