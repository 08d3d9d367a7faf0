"""The record that a sender passes to its dialect."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from ..queue import Queue


@dataclass(slots=True, eq=False)
class Outgoing:
    """A message to send to a work queue."""

    queue: str
    definition: Queue | None
    body: Any
    delay: int
    """In milliseconds."""
    options: dict[str, Any]
