"""Keeps the broker's limit for all queues in step with the slots, where it has such a limit."""

from __future__ import annotations

import asyncio

from ...transport.steps import TRANSPORT_ERRORS
from ..common import RETRY_INTERVAL
from ..dialects import Dialect
from .slots import Scheduler

UNKNOWN = -1


class SharedPrefetch:
    """The number of unacked jobs that the worker asks for.

    An ack normally frees both a slot and room in the limit, so the limit rarely changes.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.consumer_limits = 0
        """The sum of the consumers' own limits. Only a lower shared limit has an effect."""
        self.is_exact = False
        """Whether the broker delivers only jobs that can start."""
        self.has_batches = False
        """Whether a slot can take several jobs. Only the consumers' own limits then apply."""
        self._scheduler = scheduler
        self._dialect: Dialect | None = None
        self._sent: int | None = None
        self._lock = asyncio.Lock()

    @property
    def is_outdated(self) -> bool:
        """Whether an ack must wait for `update`, because its slot may not become available."""
        scheduler = self._scheduler
        return self.is_exact and (
            scheduler.changed.is_set() or scheduler.is_stopping or self._lock.locked()
        )

    async def prepare(self, dialect: Dialect) -> None:
        """Set the limit on a connection, before one of its consumers starts."""
        async with self._lock:
            if dialect is not self._dialect:
                is_shared = dialect.shares_prefetch and not self.has_batches
                self._dialect, self._sent = dialect if is_shared else None, None
                self.is_exact = is_shared and not self._scheduler.limits.prefetch
        await self.update()

    async def maintain(self) -> None:
        """Update the limit after each change, until this is cancelled."""
        while await self._scheduler.changed.wait():
            await self.update()

    async def update(self) -> None:
        """Send the current limit, unless the broker has it or does not need it."""
        scheduler = self._scheduler
        async with self._lock:
            scheduler.changed.clear()
            if self._dialect is None:
                return
            limit = scheduler.wanted_deliveries()
            if limit == self._sent or (self._sent is None and limit >= self.consumer_limits):
                return
            self._sent = UNKNOWN
            try:
                await self._dialect.set_shared_prefetch(limit)
                self._sent = limit
            except TRANSPORT_ERRORS:
                scheduler.loop.call_later(RETRY_INTERVAL, scheduler.changed.set)
