"""A session's unsettled outgoing deliveries, indexed for the ID ranges of `disposition` frames."""

from __future__ import annotations

from collections.abc import Iterable

SERIAL_MODULUS = 1 << 32
"""Delivery IDs and transfer IDs wrap around at this value."""
BLOCK_SIZE = 256
_BLOCKS = SERIAL_MODULUS // BLOCK_SIZE


class Unsettled[T]:
    """Values by delivery ID.

    IDs are grouped in blocks, so that a wide range that contains few deliveries costs neither a
    step per ID nor a step per delivery outside it.
    """

    def __init__(self) -> None:
        self._blocks: dict[int, dict[int, T]] = {}

    def __bool__(self) -> bool:
        return bool(self._blocks)

    def add(self, delivery: int, value: T) -> None:
        """Store a value for the newest delivery."""
        try:
            self._blocks[delivery // BLOCK_SIZE][delivery] = value
        except KeyError:
            self._blocks[delivery // BLOCK_SIZE] = {delivery: value}

    def pop(self, deliveries: Iterable[int]) -> list[T]:
        """Remove and return the values of the given deliveries. Unknown IDs are ignored."""
        values, blocks = [], self._blocks
        for delivery in deliveries:
            block = blocks.get(delivery // BLOCK_SIZE, ())
            if block and delivery in block:
                values.append(block.pop(delivery))
                if not block:
                    del blocks[delivery // BLOCK_SIZE]
        return values

    def pop_range(self, first: int, last: int) -> list[T]:
        """Remove and return the values from `first` to `last`, inclusive, which may wrap around."""
        count = (last - first) % SERIAL_MODULUS + 1
        if count <= BLOCK_SIZE:
            return self.pop([each % SERIAL_MODULUS for each in range(first, first + count)])
        start = first // BLOCK_SIZE
        width = (first + count - 1) // BLOCK_SIZE - start + 1
        if width < len(self._blocks):
            keys = [each % _BLOCKS for each in range(start, start + width)]
        else:
            keys = [each for each in self._blocks if (each - start) % _BLOCKS < width]
        candidates = (each for key in keys for each in self._blocks.get(key, ()))
        return self.pop([each for each in candidates if (each - first) % SERIAL_MODULUS < count])
