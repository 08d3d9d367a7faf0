"""Log time across many restarts, with a wall clock that is either correct or starts in 1970."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Any

from minibroker.storage.journal.log_clock import EARLIEST_VALID_TIME, LogTime

SECOND, HOUR = 1_000, 3_600_000
SLACK = SECOND


@dataclass
class StoredMessage:
    """A stored message with its true publish time."""

    position: int
    due: int
    ttl: int
    published_at: int
    uptime: int = 0
    """The broker's total uptime since the publish, in milliseconds."""


class Log:
    """A simulated log whose deadlines are compared with the true time."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.true_time = EARLIEST_VALID_TIME + 100 * HOUR
        self.behind = 0
        """The wall clock's lag in milliseconds."""
        self.known: list[Any] | None = None
        self.end = self.downtime = 0
        self.entries: list[StoredMessage] = []

    def run(self) -> None:
        """Simulate a broker that opens the log, runs for some hours, and stops."""
        same_boot = self.known is not None and self.random.random() < 0.4
        if not same_boot or self.random.random() < 0.5:
            self.behind = 0
        if not same_boot and self.random.random() < 0.5:
            self.behind = self.true_time - self.random.randrange(HOUR)
        times = LogTime.for_log(self.known, self.wall, self.end)
        if same_boot:
            time = times.resume(self.downtime, self.wall, 0)
            for entry in self.entries:
                entry.uptime += self.downtime
        else:
            time = times.open(self.wall, 0, self.end)
        self.check(times, time)
        for _ in range(self.random.randrange(1, 5)):
            passed = self.random.randrange(3 * HOUR)
            time += passed
            self.true_time += passed
            for entry in self.entries:
                entry.uptime += passed
            if self.random.random() < 0.3:
                self.behind = 0  # the wall clock is corrected
            if times.unresolved:
                times.check_wall_clock(time, self.wall)
            self.check(times, time)
            self.end += 100
            ttl = self.random.choice((10 * SECOND, HOUR, 12 * HOUR, 48 * HOUR))
            self.entries.append(StoredMessage(self.end - 50, time + ttl, ttl, self.true_time))
            self.known = times.record(time, self.wall)
        self.downtime = self.random.choice((SECOND, HOUR, 10 * HOUR, 100 * HOUR))
        self.true_time += self.downtime

    @property
    def wall(self) -> int:
        return self.true_time - self.behind

    def check(self, times: LogTime, time: int) -> None:
        """Assert that no entry expires early, and that each expires within its TTL of uptime."""
        for entry in self.entries:
            is_due = times.corrected(entry.position, entry.due) <= time
            assert not is_due or self.true_time - entry.published_at >= entry.ttl - SLACK, (
                f"early: {entry}"
            )
            assert is_due or entry.uptime < entry.ttl + SLACK, f"overdue: {entry}"


def test_messages_never_expire_early_and_always_expire_eventually() -> None:
    for seed in range(200):
        log = Log(seed)
        for _ in range(6):
            log.run()
