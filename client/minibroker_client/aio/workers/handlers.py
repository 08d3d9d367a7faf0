"""A handler's settings, and its queues: the work queue, delay queues and dead-letter queue."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import timedelta
from itertools import islice
from math import inf
from typing import Any, TypeAlias

from ...exceptions import NotSupported
from ...queue import Queue
from ...support.queue_arguments import milliseconds
from .declarations import AT_LEAST_ONCE, QUORUM, declare_work_queue, ensure_queue
from .models import Model
from .sessions import Session

Delay: TypeAlias = float | timedelta
MAX_DELAYS = 100
"""The maximum length of `backoff`. Each different delay needs a queue."""


@dataclass(slots=True, eq=False)
class Handler:
    """A function that is registered for a queue."""

    function: Callable[[Any], Any]
    is_async: bool
    pass_message: bool
    queue: str
    definition: Queue | None
    """The queue's arguments and bindings, or `None` if only its name was given."""
    retries: int
    delays: tuple[int, ...]
    """The delay before each retry, in milliseconds. The last one repeats."""
    timeout: float | None = None
    """The time limit of one attempt, in seconds."""
    concurrency: int | None = None
    """The handler's own limit, or `None` if only the worker's limit applies."""
    max_crashes: int | None = None
    """How many runs of a redelivered message may end with a dead worker or a lost lease."""
    model: Model | None = None
    """The validator of a typed body."""

    @property
    def dead_letter_queue(self) -> str:
        """The name of the queue for messages that have failed for good."""
        return f"{self.queue}.dead"

    def delay_after(self, attempt: int) -> int:
        """Return the delay in milliseconds after a failed attempt. The first attempt is 1."""
        return self.delays[min(attempt, len(self.delays)) - 1]

    def delay_queue(self, delay: int) -> str:
        """Return the name of the queue in which a message waits for `delay` milliseconds."""
        if not delay:
            return self.queue
        duration = f"{delay}ms" if delay % 1000 else f"{delay // 1000}s"
        return f"{self.queue}.retry.{duration}"

    async def declare(self, session: Session) -> str:
        """Declare all of the handler's queues, and return the name of the work queue."""
        definition = self.definition
        await declare_work_queue(session, self.queue, definition)
        arguments = {} if definition is None else definition.queue_arguments or {}
        is_quorum = arguments.get("x-queue-type") == "quorum"
        await ensure_queue(session, self.dead_letter_queue, QUORUM if is_quorum else {})
        for delay in sorted(set(self.delays) - {0}):
            await self._declare_delay_queue(session, delay, is_quorum)
        return self.queue

    async def _declare_delay_queue(self, session: Session, delay: int, is_quorum: bool) -> None:
        name = self.delay_queue(delay)
        expiry = {
            "x-message-ttl": delay,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": self.queue,
        }
        replication = QUORUM | AT_LEAST_ONCE if is_quorum else {}
        try:
            await ensure_queue(session, name, expiry | replication)
        except NotSupported:  # backends have no `x-overflow`, and always dead-letter at least once
            await ensure_queue(session, name, expiry)


def parse_timeout(timeout: Delay | None) -> float | None:
    """Return a handler's time limit in seconds."""
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    if seconds is None:
        return None
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 < seconds < inf:
        raise ValueError(f"timeout must be a positive number of seconds or None, got {timeout!r}")
    return seconds


def parse_backoff(backoff: Delay | Iterable[Delay], retries: int) -> tuple[int, ...]:
    """Return the delays that `retries` retries use, in milliseconds."""
    given: Iterable[Any] = (
        backoff if isinstance(backoff, Iterable) and not isinstance(backoff, str) else (backoff,)
    )
    delays = tuple(map(milliseconds, islice(given, min(retries, MAX_DELAYS + 1))))
    if retries and not (0 < len(delays) <= MAX_DELAYS and min(delays) >= 0):
        raise ValueError(f"backoff must have 1 to {MAX_DELAYS} delays, none of them negative")
    return delays
