"""Priorities on a system that has none: a queue for each level, leased from the highest down.

A queue `jobs` with `x-max-priority` 2 is three queues of the system: `jobs` has the lowest level,
and what other programs put there, and then there are `jobs.p1` and `jobs.p2`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from .driver import Driver, Features, Interruptible, Leased, Outgoing, Put, QueueInfo

HIGHEST = 9
"""The highest `x-max-priority`: each level is asked for by itself."""


def with_levels(driver: Driver) -> Driver:
    """A driver that has priorities."""
    return driver if driver.features.priority else Levels(driver)


class Levels:
    """A driver with priorities around one that has none. As thread-safe as that one."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.facts = driver.facts
        self.features: Features = replace(driver.features, priority=True, highest_priority=HIGHEST)
        self.levels: dict[str, list[str]] = {}
        """The queues of the system that a queue with priorities is, lowest first."""

    @property
    def lease_seconds(self) -> float:
        """The driver's, which may change."""
        return self.driver.lease_seconds

    def know(self, queue: QueueInfo) -> None:
        """Name the levels of a queue."""
        name, highest = queue.name, queue.arguments.get("x-max-priority")
        if highest is None:
            self.levels.pop(name, None)
        else:
            self.levels[name] = [name, *(f"{name}.p{level}" for level in range(1, highest + 1))]
        for each in self._names(name):
            self.driver.know(QueueInfo(each, queue.arguments))

    def declare(self, queue: QueueInfo) -> None:
        """Make a queue for each level."""
        for name in self._names(queue.name):
            self.driver.declare(QueueInfo(name, queue.arguments))

    def _names(self, queue: str) -> list[str]:
        return self.levels.get(queue, [queue])

    def delete(self, queue: str) -> None:
        """Delete all levels."""
        for name in self._names(queue):
            self.driver.delete(name)
        self.levels.pop(queue, None)

    def size(self, queue: str) -> int:
        """What is ready in all levels."""
        return sum(self.driver.size(name) for name in self._names(queue))

    def purge(self, queue: str) -> int:
        """Delete what is ready in all levels."""
        return sum(self.driver.purge(name) for name in self._names(queue))

    def put(self, batch: Sequence[Outgoing]) -> Put:
        """Put each message into the queue of its level."""
        return self.driver.put([self._placed(each) for each in batch])

    def _placed(self, outgoing: Outgoing) -> Outgoing:
        names = self.levels.get(outgoing.queue)
        if names is None:
            return outgoing
        priority = min(outgoing.message.properties.priority or 0, len(names) - 1)
        return outgoing._replace(queue=names[priority])

    def lease(self, wanted: Sequence[tuple[str, int]], wait: float) -> list[Leased]:
        """Lease from the highest level down; then wait for any."""
        if not any(queue in self.levels for queue, _ in wanted):
            return self.driver.lease(wanted, wait)
        leased: list[Leased] = []
        belongs: dict[str, str] = {}
        rest: list[tuple[str, int]] = []
        for queue, most in wanted:
            names = self._names(queue)
            rest += [(name, most if name == queue else 1) for name in names]
            belongs |= dict.fromkeys(names, queue)
            left = most
            for name in reversed(names):
                found = self.driver.lease([(name, left)], 0.0) if left else []
                leased += found
                left -= len(found)
        if not leased and wait > 0:
            leased = self.driver.lease(rest, wait)
        return [each._replace(queue=belongs[each.queue], token=each, left=None) for each in leased]

    # -- settling: the token of a lease is the one of its level

    def ack(self, leases: Sequence[Leased]) -> list[Leased]:
        """Delete messages for good; returns those whose lease was lost."""
        return _ours(leases, self.driver.ack(_levels(leases)))

    def nack(self, leases: Sequence[Leased], delay: int = 0) -> None:
        """Give messages back."""
        self.driver.nack(_levels(leases), delay)

    def renew(self, leases: Sequence[Leased]) -> list[Leased]:
        """Begin the leases anew; returns those that were lost."""
        return _ours(leases, self.driver.renew(_levels(leases)))

    def interrupt(self) -> Sequence[Leased] | None:
        """Let what waits for messages end."""
        return self.driver.interrupt() if isinstance(self.driver, Interruptible) else None

    def close(self) -> None:
        """End the driver."""
        self.driver.close()


def _levels(leases: Sequence[Leased]) -> list[Leased]:
    return [each.token if isinstance(each.token, Leased) else each for each in leases]


def _ours(leases: Sequence[Leased], lost: list[Leased]) -> list[Leased]:
    gone = {id(each) for each in lost}
    return [each for each in leases if id(each) in gone or id(each.token) in gone]
