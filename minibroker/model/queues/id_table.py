"""A compact hash table from message IDs to the numbers of their entries."""

from __future__ import annotations

from array import array
from collections import defaultdict
from functools import partial

BUCKETS, FINGERPRINTS = 1 << 10, 1 << 16


class IdTable:
    """Each item combines a number with a part of its ID's hash, and takes 8 bytes."""

    def __init__(self) -> None:
        self.size = 0
        self._buckets: dict[int, array[int]] = defaultdict(partial(array, "Q"))

    def add(self, id_hash: int, number: int) -> None:
        """Add a number."""
        rest, fingerprint = divmod(id_hash, FINGERPRINTS)
        self._buckets[rest % BUCKETS].append(number * FINGERPRINTS + fingerprint)
        self.size += 1

    def numbers(self, id_hash: int) -> list[int]:
        """Return the numbers that may have an ID, in the order in which they were added."""
        rest, fingerprint = divmod(id_hash, FINGERPRINTS)
        bucket = self._buckets.get(rest % BUCKETS, ())
        return [each // FINGERPRINTS for each in bucket if each % FINGERPRINTS == fingerprint]

    def discard(self, id_hash: int, number: int) -> None:
        """Remove a number, if the table has it."""
        rest, fingerprint = divmod(id_hash, FINGERPRINTS)
        bucket, item = self._buckets[rest % BUCKETS], number * FINGERPRINTS + fingerprint
        if item in bucket:
            bucket.remove(item)
            self.size -= 1
