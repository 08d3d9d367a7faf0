"""Knows the message IDs of a timer's delayed jobs, as `FollowedIds` does for a queue."""

from __future__ import annotations

from ..message import Message
from ..queues.id_table import IdTable
from .schedule import ID_HASH_SIZE, Schedule, hash_id


class HeldIds:
    """The arrival numbers of a schedule's messages, by their IDs."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule, self._table = schedule, IdTable()
        self._after, self._last = 0, schedule.pages[-1].first_arrival if schedule.pages else 0
        """The range of the `first_arrival` of the pages that remain to be read."""
        for _, arrival, message in schedule.in_memory.values():
            self.on_hold(message, arrival)

    @property
    def is_complete(self) -> bool:
        """Whether all pages have been read."""
        return self._after >= self._last

    def step(self) -> bool:
        """Index one page, and return whether more may remain."""
        page = None if self.is_complete else self._schedule.page_after(self._after)
        if page is None or page.first_arrival > self._last:
            self._after = self._last
            return False
        hashes = self._schedule.id_hashes(page)
        for at, arrival in enumerate(page.seqs):
            id_hash = hashes[at * ID_HASH_SIZE : (at + 1) * ID_HASH_SIZE]
            self._table.add(int.from_bytes(id_hash), arrival)
        self._after = page.first_arrival
        return True

    def arrivals(self, message_id: str) -> list[int]:
        """Return the arrival numbers of the messages that may have an ID, once this is complete."""
        return self._table.numbers(int.from_bytes(hash_id(message_id)))

    def on_hold(self, message: Message, arrival: int) -> None:
        """Add a message."""
        self._table.add(int.from_bytes(hash_id(message.properties.message_id)), arrival)

    def on_remove(self, message: Message, arrival: int) -> None:
        """Remove a message."""
        self._table.discard(int.from_bytes(hash_id(message.properties.message_id)), arrival)
