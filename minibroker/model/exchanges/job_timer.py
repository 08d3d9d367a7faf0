"""The delayed message exchange in which a data directory holds a work queue's delayed jobs."""

from __future__ import annotations

from ...common.worker_headers import MAX_JOB_DELAY
from ..message import Message
from .delayed import X_DELAY, DelayedExchange, parse_delay


class JobTimer(DelayedExchange):
    """A delayed message exchange that accepts a job's longest delay, unlike RabbitMQ's plugin."""

    __slots__ = ()

    def would_hold(self, message: Message) -> bool:
        """Return whether the message has a valid delay."""
        return 0 < parse_delay(message.headers.get(X_DELAY)) <= MAX_JOB_DELAY
