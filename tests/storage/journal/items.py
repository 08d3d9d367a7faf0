"""Stand-in entries for journal tests. Instead of a real queue, each has only a store with an ID."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from minibroker.model.message import Message
from minibroker.model.queues.entry import ExtendedEntry

from ...broker.restarts import persistent

__all__ = ["item"]


def item(
    store_id: int,
    seq: int,
    body: bytes = b"",
    *,
    expires: int | None = None,
    message: Message | None = None,
    **properties: Any,
) -> ExtendedEntry:
    """Return a store's entry for `message`, or for a new message with the given contents."""
    if message is None:
        message = Message("exchange", "key", persistent(**properties), body)
    queue: Any = SimpleNamespace(store=SimpleNamespace(store_id=store_id))
    return ExtendedEntry(queue, message, seq, expires)
