"""Mutated AMQP sessions get a reply or a reply code, and never affect other clients.

MINIBROKER_FUZZ_INPUTS sets the number of inputs, and MINIBROKER_FUZZ_SEED selects them. `make test`
runs one in 17.
"""

from __future__ import annotations

import os

import pytest

from minibroker.wire.amqp import spec

from ...support.raw_client import Received
from ..pair import Client
from .mutations import mutated_session, pieces
from .sessions import EXTENDED_HANDSHAKE, EXTENDED_SESSION, HANDSHAKE, SESSIONS
from .world import Harness

INPUTS = int(os.environ.get("MINIBROKER_FUZZ_INPUTS", "34000"))
SEED = int(os.environ.get("MINIBROKER_FUZZ_SEED", "1"))
CLOSES = (spec.ChannelClose, spec.ConnectionClose)
PARTS = 20
INPUTS_PER_BROKER = 250
"""The number of inputs before the broker is replaced."""


def try_one(world: Harness, seed: int, number: int) -> list[Received]:
    """Send one mutated session on a new connection, and return the replies."""
    before, data = mutated_session(seed, number)
    client = world.new_client()
    received = world.feed(client, [b"".join(before), *pieces(seed, number, data)])
    world.after(client)
    return received


@pytest.mark.sample(2)
@pytest.mark.parametrize("part", range(PARTS))
def test_mutated_sessions_do_not_affect_other_clients(part: int, every: int) -> None:
    inputs = INPUTS // every
    numbers = range(part * inputs // PARTS, (part + 1) * inputs // PARTS)
    for first in range(numbers.start, numbers.stop, INPUTS_PER_BROKER):
        world = Harness(first // INPUTS_PER_BROKER)
        for number in range(first, min(first + INPUTS_PER_BROKER, numbers.stop)):
            try:
                try_one(world, SEED, number)
            except BaseException as error:
                error.add_note(f"input {number} of seed {SEED}; its world began with {first}")
                raise
        world.close()


@pytest.mark.parametrize("number", range(len(SESSIONS)))
def test_the_seed_sessions_are_valid(number: int) -> None:
    world = Harness()
    client: Client = world.new_client()
    received = world.feed(client, [*HANDSHAKE, *SESSIONS[number]])
    assert not [each for each in received if isinstance(each.method, spec.ConnectionClose)]
    closed = [each for each in received if isinstance(each.method, spec.ChannelClose)]
    assert bool(closed) == (number == len(SESSIONS) - 1)
    world.after(client)
    world.close()


def test_the_extended_seed_session_is_valid_and_uses_the_extensions() -> None:
    world = Harness()
    client = world.new_client()
    received = world.feed(client, [*EXTENDED_HANDSHAKE, *EXTENDED_SESSION])
    kinds = {type(each.method) for each in received}
    assert kinds >= {spec.BasicReturn, spec.BridgeEntry, spec.BridgeLimitsOk}
    assert kinds.isdisjoint(CLOSES)
    world.after(client)
    world.close()


def test_mutations_reach_every_part_of_the_protocol() -> None:
    codes: set[int] = set()
    healthy = 0
    world = Harness()
    for number in range(300):
        received = try_one(world, 0, number)
        closes = [each.method for each in received if isinstance(each.method, CLOSES)]
        codes |= {close.reply_code for close in closes}
        healthy += not closes
    assert codes >= {403, 404, 406, 501, 502, 503, 504, 505, 530, 540}
    assert 20 < healthy < 200
