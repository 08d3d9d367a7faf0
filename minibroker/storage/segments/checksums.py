"""CRC-32 of large bodies: a faster implementation if it is installed, and reuse of a known result.

A body is covered by its record's checksum and by its frame's. The two differ only in the value that
the calculation starts from, so `reseeded` derives the second from the first.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable
from functools import cache, lru_cache

LARGE = 16 << 10
"""The size in bytes from which this module's functions are faster than a call of `zlib.crc32`."""
_POLYNOMIAL = 0xEDB88320
_ONE = 1 << 31
"""The polynomial 1. CRC-32 stores the lowest power in the highest bit."""
_ALL_BITS = 0xFFFFFFFF
_STEP = 2048
_ZEROS = memoryview(bytes(_STEP))


def large_crc32(data: bytes, seed: int) -> int:
    """Return `zlib.crc32(data, seed)`, calculated by the `speed` extra if it is installed."""
    return _fastest_crc32()(data, seed)


@cache
def _fastest_crc32() -> Callable[[bytes, int], int]:
    try:
        from zlib_ng import zlib_ng  # noqa: PLC0415 -- optional, and only needed for large bodies
    except ImportError, OSError:  # An import also fails when no file descriptor is free.
        return zlib.crc32
    return zlib_ng.crc32


def reseeded(crc: int, length: int, seed: int, new_seed: int) -> int:
    """Return `crc32(data, new_seed)` from `crc32(data, seed)` and the length of `data`.

    A CRC is linear: a change of the seed changes the result by the same polynomial, multiplied by
    x to the power of the number of bits in the data.
    """
    steps, rest = divmod(length, _STEP)
    return crc ^ _multiply(_power(steps), _shift(seed ^ new_seed, rest))


def _shift(polynomial: int, length: int) -> int:
    """Multiply by x to the power of `8 * length`, where `length` is at most `_STEP`."""
    return zlib.crc32(_ZEROS[:length], polynomial ^ _ALL_BITS) ^ _ALL_BITS


@lru_cache(maxsize=1024)
def _power(steps: int) -> int:
    """Return x to the power of `8 * _STEP * steps`."""
    if not steps:
        return _ONE
    half = _power(steps // 2)
    return _shift(_multiply(half, half), _STEP * (steps % 2))


def _multiply(first: int, second: int) -> int:
    product = 0
    for bit in f"{first:032b}":
        if bit == "1":
            product ^= second
        second = (second >> 1) ^ _POLYNOMIAL if second & 1 else second >> 1
    return product
