"""Mutations of recorded sessions: changed, dropped, repeated and shuffled bytes and frames.

Each input is derived from just two numbers, so that it can be reproduced.
"""

from __future__ import annotations

import random
import struct
from typing import TYPE_CHECKING

from ...fuzz.mutate import BYTE_MUTATIONS
from .sessions import EXTENDED_HANDSHAKE, EXTENDED_SESSION, HANDSHAKE, SESSIONS
from .wild import wild_field

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["mutated_session", "pieces"]


def _repeat(frames: list[bytes], random: random.Random) -> None:
    at = random.randrange(len(frames))
    frames[at:at] = [frames[at]] * random.randint(1, 3)


def _lose(frames: list[bytes], random: random.Random) -> None:
    del frames[random.randrange(len(frames))]


def _swap(frames: list[bytes], random: random.Random) -> None:
    one, other = random.randrange(len(frames)), random.randrange(len(frames))
    frames[one], frames[other] = frames[other], frames[one]


def _foreign(frames: list[bytes], random: random.Random) -> None:
    other = random.choice(random.choice(SESSIONS))
    frames.insert(random.randrange(len(frames) + 1), other)


def _channel(frames: list[bytes], random: random.Random) -> None:
    at = random.randrange(len(frames))
    number = random.choice((0, 1, 2, 3, 65535))
    frames[at] = frames[at][:1] + struct.pack(">H", number) + frames[at][3:]


def _kind(frames: list[bytes], random: random.Random) -> None:
    at = random.randrange(len(frames))
    frames[at] = bytes((random.choice((0, 1, 2, 3, 4, 8, 255)),)) + frames[at][1:]


def _payload(frames: list[bytes], random: random.Random) -> None:
    """Mutate a frame's payload, and update its size field to match."""
    at = random.randrange(len(frames))
    payload = bytearray(frames[at][7:-1])
    if payload:
        random.choice(BYTE_MUTATIONS)(payload, random)
        size = struct.pack(">I", len(payload))
        frames[at] = frames[at][:3] + size + bytes(payload) + b"\xce"


def _field(frames: list[bytes], random: random.Random) -> None:
    """Replace method fields with other well-formed values."""
    for _ in range(random.randint(1, 3)):
        at = random.randrange(len(frames))
        if frames[at][:3] != b"AMQ":
            frames[at] = wild_field(frames[at], random)


FRAMES: list[Callable[[list[bytes], random.Random], None]] = [
    _repeat, _lose, _swap, _foreign, _channel, _kind, _payload, _payload, _field, _field, _field,
    _field, _field
]  # fmt: skip


def mutated_session(seed: int, number: int) -> tuple[list[bytes], bytes]:
    """Return a session's intact first frames, and the mutated bytes that follow them."""
    source = random.Random(seed * 1_000_003 + number)
    frames = list(source.choice(SESSIONS))
    before = HANDSHAKE
    if source.random() < 0.25:
        frames, before = source.choice((frames, [*EXTENDED_SESSION])), EXTENDED_HANDSHAKE
    if source.random() < 0.1:
        frames, before = [*before, *frames[:3]], []
    if source.random() < 0.2:
        frames += source.choice(SESSIONS)
    for _ in range(source.randint(1, 3)):
        source.choice(FRAMES)(frames, source)
        if not frames:
            frames = [HANDSHAKE[0]]
    data = bytearray(b"".join(frames))
    if source.random() < 0.4 and data:
        source.choice(BYTE_MUTATIONS)(data, source)
    return before, bytes(data)


def pieces(seed: int, number: int, data: bytes) -> list[bytes]:
    """Split the data into a few reads at random positions."""
    source = random.Random(seed * 7_368_787 + number)
    cuts = sorted(source.randrange(len(data) + 1) for _ in range(source.choice((0, 0, 0, 1, 3))))
    return [data[begin:end] for begin, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]
