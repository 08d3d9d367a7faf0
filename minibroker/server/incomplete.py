"""Counts a connection's partly received messages towards the memory limit.

A message counts with its announced size, from the moment it is announced. Receiving the rest then
needs no further memory, so flow control lets it finish. Blocking it could deadlock: the alarm would
wait for memory that only the blocked publisher can release.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..model.alarm import MemoryAlarm

UNCOUNTED_BYTES = 1 << 20
"""Bytes of incomplete messages that each connection may hold without affecting the alarm."""
MAX_BLOCKED_SHARE = 0.25
"""The share of the memory limit that incomplete messages of blocked connections may hold. A client
is blocked in that state only if it interleaves the messages of several channels.
"""


@dataclass(slots=True, eq=False)
class IncompleteMessages:
    """The memory for one connection's incomplete messages. Guarded by the broker's lock."""

    alarm: MemoryAlarm | None
    size: int = 0
    reserved: int = 0
    """The part of `size` that the alarm counts."""

    def add(self, size: int) -> None:
        """Count a message of `size` bytes that the client has begun to send."""
        self._resize(self.size + size)

    def remove(self, size: int) -> None:
        """Stop counting a message that is complete or was discarded."""
        self._resize(max(self.size - size, 0))

    def clear(self) -> None:
        """Stop counting all messages, because the connection is closing."""
        self._resize(0)

    def _resize(self, size: int) -> None:
        self.size = size
        change = max(size - UNCOUNTED_BYTES, 0) - self.reserved
        if self.alarm is None or not change:
            return
        self.reserved += change
        if change > 0:
            self.alarm.reserve(change)
        else:
            self.alarm.release(-change)
