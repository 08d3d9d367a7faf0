"""Loads messages from the log, efficiently even if they were routed to thousands of queues.

The record of such a message lists all its stores. If every queue read and searched the whole
record, the time would be quadratic in the number of queues.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..segments.log import Log
from .messages import FIXED, MOST_PLACES, PLACE, PlacedMessage, decode, find_place

MANY = 32
"""The minimum number of store references for which a record is cached for the other queues."""
KEPT = 8 << 20
"""Maximum total size of the cached records, in bytes."""


class MessageReader:
    """A reader that loads the messages of pages from one log. Not thread-safe."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._payloads: dict[int, bytes] = {}
        """Cached payloads by position. The record at a position never changes."""
        self._size = 0
        self._offsets: dict[int, int] = {}
        """The offset of each store's reference in a recent record. It is usually the same in the
        next.
        """

    def read(self, positions: Sequence[int], place: int) -> list[PlacedMessage]:
        """Return the messages at the given ascending positions, as entries of one store.

        Raises:
            LogCorrupt: A record is corrupt or missing.
            OSError: A segment cannot be read.
            ValueError: A record has no reference to the store.
        """
        kept = self._payloads
        payloads = {each: kept[each] for each in positions if each in kept}
        missing = [each for each in positions if each not in payloads]
        for position, (_, payload) in zip(missing, self._log.read(missing), strict=True):
            payloads[position] = payload
            if len(payload) > MANY * PLACE.size and FIXED.unpack_from(payload)[4] >= MANY:
                self._keep(position, payload)
        return [decode(payloads[each], each, place, self._find) for each in positions]

    def _keep(self, position: int, payload: bytes) -> None:
        if self._size + len(payload) > KEPT:
            self._payloads, self._size = {}, 0
        if len(payload) <= KEPT:
            self._payloads[position] = payload
            self._size += len(payload)

    def _find(self, payload: bytes, at: int, places: int, place: int) -> tuple[int, int]:
        """Return a store's sequence number and time from a record, trying the cached
        offset first.
        """
        if places >= MANY:
            size = places * PLACE.size
            if place not in self._offsets:
                listed = enumerate(PLACE.iter_unpack(payload[at : at + size]))
                if len(self._offsets) > MOST_PLACES:
                    self._offsets.clear()  # Also drops the offsets of deleted queues.
                self._offsets.update((each[0], index * PLACE.size) for index, each in listed)
            offset = self._offsets.get(place, size)
            if offset < size:
                number, seq, time = PLACE.unpack_from(payload, at + offset)
                if number == place:
                    return seq, time
        return find_place(payload, at, places, place)
