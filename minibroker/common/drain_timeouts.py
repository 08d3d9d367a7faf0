"""The error of a wait for deliveries, for in-process and socket connections."""

from __future__ import annotations


class NothingPending(TimeoutError):
    """A `drain` that must not wait has found no event."""


def drain_timeout(timeout: float | None) -> TimeoutError:
    """Return the error for a `drain` whose timeout has expired."""
    kind = NothingPending if timeout == 0 else TimeoutError
    return kind(f"nothing arrived within {timeout} seconds")
