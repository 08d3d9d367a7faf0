"""Running a model's timers without a broker or a clock."""

from __future__ import annotations

from minibroker.model.timers import Timers

__all__ = ["run_due"]


def run_due(timers: Timers, now: int) -> int | None:
    """Run all timers that are due at `now`, and return the next deadline or None."""
    while timers.run_next(now):
        pass
    return timers.next
