"""The queue types, and their lookup table by `x-queue-type`."""

from __future__ import annotations

from .base import BaseQueue
from .classic import Queue
from .consumers import Consumer
from .entry import Entry
from .quorum import QuorumQueue
from .stream import Stream

__all__ = [
    "KINDS",
    "BaseQueue",
    "Consumer",
    "Entry",
    "Queue",
    "QuorumQueue",
    "Stream",
]

KINDS: dict[str, type[Queue | QuorumQueue | Stream]] = {
    kind.kind: kind for kind in (Queue, QuorumQueue, Stream)
}
