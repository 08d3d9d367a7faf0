"""Checks of the arguments that several of a client's methods have."""

from __future__ import annotations

from ...queue import Queue


def name_of(queue: str | Queue) -> str:
    """Return a queue's name. Raises `ValueError` if it has none."""
    name = queue.name if isinstance(queue, Queue) else queue
    if not name or not isinstance(name, str):
        raise ValueError(f"queue must be a name or a Queue with a name, got {queue!r}")
    return name


def check_timeout(timeout: float | None) -> None:
    """Raise `ValueError` unless a timeout is positive and finite, or `None`."""
    if timeout is not None and not 0 < timeout < float("inf"):
        raise ValueError(f"timeout must be a positive number or None, got {timeout!r}")
