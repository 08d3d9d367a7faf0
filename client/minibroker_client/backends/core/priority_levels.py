"""Priority emulation for backends without priorities: one backend queue per level.

A queue `jobs` with `x-max-priority` 2 consists of three backend queues. `jobs` holds the lowest
level and any messages from other programs; `jobs.p1` and `jobs.p2` hold the higher levels. Messages
are leased from the highest level first.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

from ...remote.driver import Driver, Features, Leased
from .stored_queue import StoredQueue

MAX_PRIORITY = 9
"""The highest emulated `x-max-priority`. Each level costs a separate request."""


class LeasesByLevels(ABC):
    """Optional base class for drivers that check the priority levels themselves.

    It is not a protocol, because an `isinstance` check for one is too slow for every lease.
    """

    @abstractmethod
    def lease_levels(
        self, wanted: Sequence[tuple[Sequence[str], int]], wait: float
    ) -> list[Leased]:
        """Lease as `Driver.lease` does. Each limit is shared by a list of levels, highest first."""


def level_names(name: str, arguments: Mapping[str, Any], features: Features) -> list[str]:
    """Return the names of a queue's backend queues, lowest priority first.

    The list has a single name unless priorities are emulated.
    """
    highest = 0 if features.priority else arguments.get("x-max-priority")
    above = range(1, highest + 1) if isinstance(highest, int) else ()
    return [name, *(f"{name}.p{level}" for level in above)]


def lease_by_levels(driver: Driver, wanted: Mapping[StoredQueue, int], wait: float) -> list[Leased]:
    """Lease up to the `wanted` number of messages from each queue, highest priority level first.

    If all levels are empty, wait up to `wait` seconds for a message on any level.
    """
    all_levels = [
        (level, limit if level == queue.name else 1)
        for queue, limit in wanted.items()
        for level in queue.levels
    ]
    if len(all_levels) == len(wanted):
        return driver.lease(all_levels, wait)
    if isinstance(driver, LeasesByLevels):
        levels = [(queue.levels[::-1], limit) for queue, limit in wanted.items()]
        return driver.lease_levels(levels, wait)
    leased: list[Leased] = []
    for queue, limit in wanted.items():
        remaining = limit
        for level in reversed(queue.levels):
            found = driver.lease([(level, remaining)], 0.0) if remaining > 0 else []
            leased += found
            remaining -= len(found)
    if not leased and wait > 0:
        leased = driver.lease(all_levels, wait)
    return [each._replace(left=None) for each in leased]  # `left` counts only one level
