"""Loads messages from the log, efficiently even if they were routed to thousands of queues.

The record of such a message lists all its stores. If every queue read and searched the whole
record, the time would be quadratic in the number of queues.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..segments.log import Log
from .messages import FIXED_HEADER, MAX_STORE_REFS, STORE_REF, StoredMessage, decode, find_store_ref

MIN_REFS_TO_CACHE = 32
"""The minimum number of store references for which a record is cached for the other queues."""
MAX_CACHE_BYTES = 8 << 20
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

    def read(self, positions: Sequence[int], store_id: int) -> list[StoredMessage]:
        """Return the messages at the given ascending positions, as entries of one store.

        Raises:
            LogCorrupt: A record is corrupt or missing.
            OSError: A segment cannot be read.
            ValueError: A record has no reference to the store.
        """
        cached = self._payloads
        payloads = {each: cached[each] for each in positions if each in cached}
        missing = [each for each in positions if each not in payloads]
        for position, (_, payload) in zip(missing, self._log.read(missing), strict=True):
            payloads[position] = payload
            if (
                len(payload) > MIN_REFS_TO_CACHE * STORE_REF.size
                and FIXED_HEADER.unpack_from(payload)[4] >= MIN_REFS_TO_CACHE
            ):
                self._cache(position, payload)
        return [decode(payloads[each], each, store_id, self._find) for each in positions]

    def _cache(self, position: int, payload: bytes) -> None:
        if self._size + len(payload) > MAX_CACHE_BYTES:
            self._payloads, self._size = {}, 0
        if len(payload) <= MAX_CACHE_BYTES:
            self._payloads[position] = payload
            self._size += len(payload)

    def _find(self, payload: bytes, at: int, ref_count: int, store_id: int) -> tuple[int, int]:
        """Return a store's sequence number and time from a record, trying the cached
        offset first.
        """
        if ref_count >= MIN_REFS_TO_CACHE:
            size = ref_count * STORE_REF.size
            if store_id not in self._offsets:
                listed = enumerate(STORE_REF.iter_unpack(payload[at : at + size]))
                if len(self._offsets) > MAX_STORE_REFS:
                    self._offsets.clear()  # Also drops the offsets of deleted queues.
                self._offsets.update((each[0], index * STORE_REF.size) for index, each in listed)
            offset = self._offsets.get(store_id, size)
            if offset < size:
                number, seq, time = STORE_REF.unpack_from(payload, at + offset)
                if number == store_id:
                    return seq, time
        return find_store_ref(payload, at, ref_count, store_id)
