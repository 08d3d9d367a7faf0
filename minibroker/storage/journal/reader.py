"""Reading messages back, also those that went to thousands of queues.

The record of such a message lists all its places. If each queue read and searched all of it, the
time would grow with the square of their number.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..segments.log import Log
from .messages import FIXED, MOST_PLACES, PLACE, PlacedMessage, decode, find_place

MANY = 32
"""Places from which on a record is kept for the other queues."""
KEPT = 8 << 20
"""Bytes of such records that are kept at the most."""


class MessageReader:
    """Reads the messages of pages from one log. Not thread-safe."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._payloads: dict[int, bytes] = {}
        """By position: what stands there never changes."""
        self._size = 0
        self._offsets: dict[int, int] = {}
        """Where each place stood among those of a record: it mostly does in the next one, too."""

    def read(self, positions: Sequence[int], place: int) -> list[PlacedMessage]:
        """The messages at ascending positions. Raises LogDamaged, OSError and ValueError."""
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
        """As `find_place`, with a look at where the place stood before."""
        if places >= MANY:
            size = places * PLACE.size
            if place not in self._offsets:
                listed = enumerate(PLACE.iter_unpack(payload[at : at + size]))
                if len(self._offsets) > MOST_PLACES:
                    self._offsets.clear()  # of queues that are gone, too
                self._offsets.update((each[0], index * PLACE.size) for index, each in listed)
            offset = self._offsets.get(place, size)
            if offset < size:
                number, seq, time = PLACE.unpack_from(payload, at + offset)
                if number == place:
                    return seq, time
        return find_place(payload, at, places, place)
