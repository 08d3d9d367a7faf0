"""Seeded mutations of bytes, for any format."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from random import Random

EXTREME_BYTES = (0, 1, 2, 7, 8, 0x7F, 0x80, 0xCE, 0xFE, 0xFF)
EXTREME_NUMBERS = (0, 1, 0xFF, 0x7FFF, 0xFFFF, 0x7FFFFFFF, 0x80000000, 0xFFFFFFFF)
GROWN_SIZE = 20_000
"""The number of bytes that `grow` adds: enough to exceed Python's recursion and digit limits."""


def _flip_bits(data: bytearray, random: Random) -> None:
    for _ in range(random.randint(1, 4)):
        at = random.randrange(len(data))
        data[at] ^= 1 << random.randrange(8)


def _set_extreme_byte(data: bytearray, random: Random) -> None:
    data[random.randrange(len(data))] = random.choice(EXTREME_BYTES)


def _set_extreme_number(data: bytearray, random: Random) -> None:
    if len(data) >= 4:
        at = random.randrange(len(data) - 3)
        struct.pack_into(">I", data, at, random.choice(EXTREME_NUMBERS))


def _delete(data: bytearray, random: Random) -> None:
    at = random.randrange(len(data))
    del data[at : at + random.randint(1, 12)]


def _insert(data: bytearray, random: Random) -> None:
    at = random.randrange(len(data) + 1)
    data[at:at] = random.randbytes(random.randint(1, 12))


def _truncate(data: bytearray, random: Random) -> None:
    del data[random.randrange(len(data)) :]


def _copy(data: bytearray, random: Random) -> None:
    at = random.randrange(len(data))
    piece = data[at : at + random.randint(1, 40)]
    to = random.randrange(len(data) + 1)
    data[to:to] = piece


BYTE_MUTATIONS = [
    _flip_bits, _set_extreme_byte, _set_extreme_number, _delete, _insert, _truncate, _copy
]  # fmt: skip
"""Functions that change a non-empty `bytearray` in place."""


def mutate(seed: bytes, tokens: Sequence[bytes], random: Random) -> bytes:
    """Apply one to three mutations to a seed. Some of them insert one of `tokens`."""
    data = bytearray(seed)
    for _ in range(random.choice((1, 1, 2, 3))):
        if tokens and random.random() < 0.4:
            at = random.randrange(len(data) + 1)
            data[at : at + random.choice((0, 0, 1, 4))] = random.choice(tokens)
        elif data:
            random.choice(BYTE_MUTATIONS)(data, random)
    return bytes(data)


def grow(seed: bytes, tokens: Sequence[bytes], random: Random) -> bytes:
    """Repeat a token or a part of a seed many times, to expose costs that are not linear."""
    at = random.randrange(len(seed) + 1)
    piece = seed[at : at + random.choice((1, 2, 3, 8, 40, len(seed)))] or b"\0"
    if tokens and random.random() < 0.5:
        piece = random.choice(tokens)
    return seed[:at] + piece * (GROWN_SIZE // len(piece)) + seed[at:]
