"""Well-formed but nonsensical methods: arbitrary fields, in any order, on any channel."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from minibroker import Properties
from minibroker.server.protocol import OPEN
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.amqp.spec import LAYOUTS

from ...support.invariants import check_invariants
from ...support.raw_client import Received
from ..pair import Client, publish_frames
from .test_mutated_sessions import CLOSES, INPUTS, SEED
from .wild import (
    AMQP_METHODS,
    ARGUMENTS,
    EXCHANGES,
    KEYS,
    NAMES,
    QUEUES,
    VALUES,
    wild_method,
    wild_value,
)
from .world import Harness, snapshot

if TYPE_CHECKING:
    from minibroker.wire.amqp.spec import MethodRecord
    from minibroker.wire.fields import Table

PROGRAMS = INPUTS // 10
LENGTH = 40
"""The number of methods in one program."""


HEADERS: tuple[Any, ...] = (
    None,
    None,
    {"k": "v"},
    {"CC": ["q", "c"]},
    {"BCC": ["p"]},
    {"x-delay": 5},
)
DECLARED_QUEUES: dict[str, Table] = {
    "q": {},
    "p": {"x-dead-letter-exchange": "f", "x-message-ttl": 50},
    "c": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q", "x-max-length": 3},
    "qq": {"x-queue-type": "quorum", "x-delivery-limit": 2},
    "ss": {"x-queue-type": "stream"},
    "pp": {"x-max-priority": 5},
    "full": {"x-max-length": 1, "x-overflow": "reject-publish"},
}
DECLARED_EXCHANGES: dict[str, tuple[str, Table]] = {
    "t": ("topic", {}),
    "f": ("fanout", {"alternate-exchange": "t"}),
    "h": ("headers", {}),
    "hash": ("x-consistent-hash", {}),
    "late": ("x-delayed-message", {"x-delayed-type": "fanout"}),
}


def prepare(client: Client) -> list[Received]:
    """Declare queues and exchanges of every type."""
    methods: list[MethodRecord] = [
        spec.QueueDeclare(name, durable=True, arguments=arguments)
        for name, arguments in DECLARED_QUEUES.items()
    ]
    methods += [
        spec.ExchangeDeclare(name, kind, durable=True, arguments=arguments)
        for name, (kind, arguments) in DECLARED_EXCHANGES.items()
    ]
    methods += [spec.QueueBind(queue, "t", "#") for queue in ("q", "c", "qq")]
    methods += [spec.QueueBind(queue, "f") for queue in ("q", "ss", "pp")]
    methods += [spec.QueueBind("full", "late"), spec.QueueBind("pp", "hash", "2")]
    return client.send(1, *methods)


def wild_publish(channel: int, source: random.Random) -> bytes:
    """Return the frames of a publish with random properties."""
    wild = source.random() < 0.1
    properties = Properties(
        headers=wild_value("table", source) if wild else source.choice(HEADERS),
        delivery_mode=source.choice((0, 3, 255) if wild else (None, 1, 2)),
        priority=source.choice((None, 0, 9, 255)),
        expiration=source.choice(("-1", "x", "", "9" * 20) if wild else (None, None, "0", "10")),
        user_id=source.choice((None, "root") if wild else (None, "guest")),
        reply_to=source.choice((None, "q", "amq.rabbitmq.reply-to") if wild else (None, "q")),
    )
    body = bytes(source.choice((0, 1, 100, 5000)))
    frame_max = source.choice((131_072, 64))
    return publish_frames(
        channel,
        body,
        exchange=source.choice(NAMES if wild else ("", "", *EXCHANGES)),
        key=source.choice(NAMES if wild else (*KEYS, *QUEUES)),
        mandatory=source.random() < 0.3,
        properties=properties,
        frame_max=frame_max,
    )


def next_frame(source: random.Random) -> tuple[int, bytes]:
    """Return a random channel number, and a method or publish on that channel."""
    channel = source.choice((1, 1, 1, 2, 2, 3))
    if source.random() < 0.35:
        return channel, wild_publish(channel, source)
    return channel, method_frame(channel, wild_method(source))


def answer_closes(world: Harness, client: Client, received: list[Received]) -> bool:
    """Confirm each close and reopen closed channels. Return whether the connection is open."""
    if client.server.state is not OPEN:
        world.feed(client, [method_frame(0, spec.ConnectionCloseOk())])
        return False
    for each in received:
        if isinstance(each.method, spec.ChannelClose):
            number = each.channel
            again = method_frame(number, spec.ChannelCloseOk())
            world.feed(client, [again + method_frame(number, spec.ChannelOpen())])
        elif isinstance(each.method, spec.ChannelCloseOk):
            world.feed(client, [method_frame(each.channel, spec.ChannelOpen())])
    return client.server.state is OPEN


def run(world: Harness, source: random.Random) -> int:
    """Run one random program on a new connection, and return the number of methods sent."""
    client = world.new_client().open(1, 2, 3)
    if source.random() < 0.6:
        answer_closes(world, client, prepare(client))
    done = 0
    for _ in range(LENGTH):
        done += 1
        received = world.feed(client, [next_frame(source)[1]])
        if source.random() < 0.05:
            world.clock.advance(source.choice((0.01, 1, 60, 4000)))
            received += client.read()
        if not answer_closes(world, client, received):
            break
    world.after(client)
    return done


@pytest.mark.parametrize("part", range(10))
def test_arbitrary_methods_do_not_affect_other_clients(part: int, every: int) -> None:
    source = random.Random(SEED * 1000 + part)
    done = number = 0
    while number < PROGRAMS // 10 // every:
        world = Harness(part + number)
        for _ in range(20):
            number += 1
            try:
                done += run(world, source)
            except BaseException as error:
                error.add_note(f"program {number} of part {part}, seed {SEED}")
                raise
            check_invariants(world.broker)
        world.close()
    assert done > 10 * number


@pytest.mark.sample(2)
@pytest.mark.parametrize("part", range(10))
def test_a_rejected_method_changes_nothing(part: int, every: int) -> None:
    source = random.Random(SEED * 1000 + part)
    refused = 0
    world = Harness(part % 2)
    for number in range(PROGRAMS // 4 // every):
        if number % 20 == 0:
            client = world.new_client().open(1)
            prepare(client)
            client.feed(b"".join(publish_frames(1, b"m", key=name) for name in DECLARED_QUEUES))
            world.after(client)
        before = snapshot(world.broker)
        client = world.new_client().open(1)
        frame = next_frame(random.Random(source.randrange(2**32)))
        received = world.feed(
            client, [frame[1] if frame[0] == 1 else method_frame(1, wild_method(source))]
        )
        closes = [each for each in received if isinstance(each.method, CLOSES)]
        if closes:
            refused += 1
            assert snapshot(world.broker) == before, (number, closes)
        world.after(client)
    world.close()
    assert refused > PROGRAMS // 20 // every


# -- With Hypothesis, which shrinks a failure to the shortest example

TABLES = st.dictionaries(st.sampled_from(ARGUMENTS), st.sampled_from(VALUES), max_size=3)
SHORTS = st.sampled_from(NAMES) | st.text(max_size=5)
DOMAINS = {
    "bit": st.booleans(),
    "octet": st.integers(0, 255),
    "short": st.integers(0, 5) | st.integers(0, 65535),
    "long": st.integers(0, 5) | st.integers(0, 2**32 - 1),
    "longlong": st.integers(0, 5) | st.integers(0, 2**64 - 1),
    "shortstr": SHORTS,
    "longstr": st.binary(max_size=10),
    "table": TABLES,
}


def _records(record: type[MethodRecord]) -> st.SearchStrategy[MethodRecord]:
    fields = [word for word, reserved in LAYOUTS[record][2]._fields if not reserved]
    return st.builds(record, *(DOMAINS[word] for word in fields))


METHODS = st.sampled_from(AMQP_METHODS).flatmap(_records)
STEPS = st.lists(
    st.tuples(st.sampled_from([1, 1, 1, 2, 0, 65535]), METHODS) | st.tuples(st.just(1), SHORTS),
    max_size=12,
)


@given(STEPS)
def test_hypothesis_finds_no_program_that_affects_other_clients(
    steps: list[tuple[int, MethodRecord | str]],
) -> None:
    world = Harness()
    client = world.new_client().open(1)
    for channel, step in steps:
        data = (
            publish_frames(channel, b"body", key=step)
            if isinstance(step, str)
            else method_frame(channel, step)
        )
        if not answer_closes(world, client, world.feed(client, [data])):
            break
        check_invariants(world.broker)
    world.after(client)
    world.close()
