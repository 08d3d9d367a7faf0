"""Priorities on a system that has none: a queue for each level, leased from the highest down.

A queue `jobs` with `x-max-priority` 2 is three queues of the system: `jobs` has the lowest level,
and what other programs put there, and then there are `jobs.p1` and `jobs.p2`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from .driver import Driver, Features, Leased

if TYPE_CHECKING:
    from .remote_queue import RemoteQueue

HIGHEST = 9
"""The highest `x-max-priority`: each level is asked for by itself."""


def levels_of(name: str, arguments: Mapping[str, Any], features: Features) -> list[str]:
    """The queues of the system that a queue is, lowest first: one, unless it needs levels."""
    highest = 0 if features.priority else arguments.get("x-max-priority")
    above = range(1, highest + 1) if isinstance(highest, int) else ()
    return [name, *(f"{name}.p{level}" for level in above)]


def lease_by_levels(driver: Driver, wanted: Mapping[RemoteQueue, int], wait: float) -> list[Leased]:
    """Lease up to so many messages of each queue, from its highest level down; or wait for any."""
    waited_for = [
        (level, most if level == queue.name else 1)
        for queue, most in wanted.items()
        for level in queue.levels
    ]
    if len(waited_for) == len(wanted):
        return driver.lease(waited_for, wait)
    leased: list[Leased] = []
    for queue, most in wanted.items():
        left = most
        for level in reversed(queue.levels):
            found = driver.lease([(level, left)], 0.0) if left > 0 else []
            leased += found
            left -= len(found)
    if not leased and wait > 0:
        leased = driver.lease(waited_for, wait)
    return [each._replace(left=None) for each in leased]  # which counts one level only
