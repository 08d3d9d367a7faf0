"""Portability helpers for green threads, forks and file descriptors."""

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
"""The exceptions that `fileno` raises for an object without a file descriptor."""


def coro(gen: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a generator function so that it starts at its first `yield`, ready for `send`."""

    @wraps(gen)
    def started(*args: Any, **kwargs: Any) -> Any:
        generator = gen(*args, **kwargs)
        next(generator)
        return generator

    return started


@cache
def detect_environment() -> str:
    """Return `eventlet` or `gevent` if that library has patched `socket`, otherwise `default`."""
    import socket  # noqa: PLC0415 -- only this function needs it

    for name, home in (("eventlet", "eventlet.greenio"), ("gevent", "gevent")):
        if name in sys.modules and socket.socket.__module__.startswith(home):
            return name
    return "default"


def entrypoints(namespace: str) -> Iterator[tuple[EntryPoint, Any]]:
    """Iterate over the entry points of a group as `(entry_point, loaded_object)` pairs."""
    return ((point, point.load()) for point in entry_points(group=namespace))


def fileno(f: Any) -> int:
    """Return the descriptor of a file object or integer, or raise one of `FILENO_ERRORS`."""
    if f is None:
        raise ValueError("None has no file descriptor")
    number: int = f if isinstance(f, int) else f.fileno()
    return number


def maybe_fileno(f: Any) -> int | None:
    """Return the descriptor of a file object or integer, or `None` if it has none."""
    try:
        return fileno(f)
    except FILENO_ERRORS:
        return None


@contextmanager
def nested(*managers: AbstractContextManager[Any]) -> Iterator[list[Any]]:
    """Enter several context managers in order and yield a list of their values."""
    with ExitStack() as stack:
        yield [stack.enter_context(manager) for manager in managers]
