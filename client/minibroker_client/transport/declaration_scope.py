"""Lets a group of declarations on a backend share one wait, and one timeout.

SQS and Service Bus charge for each read, so their clients cache the bindings for a few seconds. A
new binding is effective only once those caches have expired. The backend adds that time to the
current scope, and the outermost scope waits for it when it ends. Other transports ignore scopes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from math import inf
from time import monotonic, sleep

from ..exceptions import NotPublished


@dataclass(slots=True)
class DeclarationScope:
    """A group of declarations. Its times are monotonic."""

    deadline: float = inf
    """The end of the timeout of the publish that makes the declarations."""
    effective_at: float = -inf
    """The time from which all clients use the group's bindings."""
    is_open: bool = True
    """False in a task or thread that has inherited the scope and outlives it."""

    def time_left(self) -> float | None:
        """Return the seconds until the deadline, or `None` if there is none."""
        return None if self.deadline == inf else max(self.deadline - monotonic(), 0.0)


_current: ContextVar[DeclarationScope | None] = ContextVar("declaration_scope", default=None)


def _open_scope() -> DeclarationScope | None:
    scope = _current.get()
    return scope if scope is not None and scope.is_open else None


def wait_at_end(seconds: float) -> None:
    """Make the current scope last for at least `seconds` from now."""
    if seconds > 0 and (scope := _open_scope()) is not None:
        scope.effective_at = max(scope.effective_at, monotonic() + seconds)


@contextmanager
def without_waiting() -> Iterator[DeclarationScope]:
    """Start a scope that does not wait, for declarations that the client repeats by itself."""
    scope = DeclarationScope()
    token = _current.set(scope)
    try:
        yield scope
    finally:
        scope.is_open = False
        _current.reset(token)


@contextmanager
def declaring(timeout: float | None = None) -> Iterator[DeclarationScope]:
    """Join the current scope, or start one that blocks at its end until its bindings are effective.

    Raises:
        NotPublished: A publish's `timeout` expired first. A timeout of 0 does not apply.
    """
    if (outer := _open_scope()) is not None:
        yield outer
        return
    with without_waiting() as scope:
        scope.deadline = monotonic() + timeout if timeout else inf
        yield scope
    if (seconds := min(scope.effective_at, scope.deadline) - monotonic()) > 0:
        sleep(seconds)
    if scope.effective_at > scope.deadline:
        raise NotPublished(
            "the timeout expired before a new binding was effective, so the message was not "
            "published. Use a longer timeout, or declare the queue before publishing"
        )


@asynccontextmanager
async def async_declaring() -> AsyncIterator[None]:
    """Join the current scope, or start one that waits in the event loop as `declaring` blocks."""
    if _open_scope() is not None:
        yield
        return
    with without_waiting() as scope:
        yield
    if (seconds := scope.effective_at - monotonic()) > 0:
        await async_sleep(seconds)


async def async_sleep(seconds: float) -> None:
    """Call `asyncio.sleep`."""
    import asyncio  # noqa: PLC0415 -- the blocking client does not load asyncio

    await asyncio.sleep(seconds)
