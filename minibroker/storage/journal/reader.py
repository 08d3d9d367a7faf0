"""Loads messages from the log, efficiently even if they were routed to thousands of queues.

The record of such a message lists all its stores. If every queue read and searched the whole
record, the time would be quadratic in the number of queues. The queues share the loaded message, as
they shared the published one.
"""

from __future__ import annotations

from collections.abc import Sequence

from ...model.message import Message
from ..segments.log import Log
from .messages import MAX_STORE_REFS, STORE_REF, decode, find_store_ref

MAX_CACHE_BYTES = 8 << 20
"""Maximum memory for the cached messages, in bytes."""
MESSAGE_BYTES = 600
"""The approximate memory that a cached message uses besides its content."""

type StoredMessage = tuple[Message, int, int]
"""A message, with the sequence number and time of its reference to one store."""


class MessageReader:
    """A reader that loads the messages of pages from one log. Not thread-safe."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._shared: dict[int, tuple[Message, bytes]] = {}
        """Decoded records with several stores, by position. A position's record never changes."""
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
        shared = self._shared
        records = {each: shared[each] for each in positions if each in shared}
        missing = [each for each in positions if each not in records]
        for position, (_, payload) in zip(missing, self._log.read(missing), strict=True):
            message, refs = records[position] = decode(payload, position)
            if len(refs) > STORE_REF.size:
                # A compressed body is larger than its record.
                self._cache(message, refs, max(len(payload), len(message.body)) + MESSAGE_BYTES)
        return [self._find(*records[each], store_id) for each in positions]

    def _cache(self, message: Message, refs: bytes, size: int) -> None:
        if self._size + size > MAX_CACHE_BYTES:
            self._shared, self._size = {}, 0
        if size <= MAX_CACHE_BYTES:
            self._shared[message.position] = message, refs
            self._size += size

    def _find(self, message: Message, refs: bytes, store_id: int) -> StoredMessage:
        """Return a message with one store's reference, trying the remembered offset first."""
        if store_id not in self._offsets:
            listed = enumerate(STORE_REF.iter_unpack(refs))
            if len(self._offsets) > MAX_STORE_REFS:
                self._offsets.clear()  # Also drops the offsets of deleted queues.
            self._offsets.update((each[0], index * STORE_REF.size) for index, each in listed)
        offset = self._offsets.get(store_id, len(refs))
        if offset < len(refs):
            number, seq, time = STORE_REF.unpack_from(refs, offset)
            if number == store_id:
                return message, seq, time
        return message, *find_store_ref(refs, store_id)
