"""Compares the server's AMQP 1.0 with its AMQP 0-9-1, from input to output bytes, without sockets.

The same messages are published with confirms and delivered to an auto-ack consumer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, Properties
from minibroker.server import ServerSettings
from minibroker.server.amqp import AMQPConnection
from minibroker.server.amqp1 import AMQP1Connection
from minibroker.server.sasl import Peer
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.constants import PROTOCOL_HEADER
from minibroker.wire.amqp.frames import content_frames, method_frame
from minibroker.wire.amqp1.frames import AMQP1_HEADER, SASL, SASL_HEADER, frame
from minibroker.wire.amqp1.records import (
    Attach,
    Begin,
    Flow,
    Header,
    MessageProperties,
    Open,
    Record,
    SaslInit,
    Source,
    Target,
    Transfer,
)
from minibroker.wire.amqp1.sections import DATA, section

from ...harness.race import Contender, Race

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from minibroker.wire.amqp.spec import MethodRecord

    from ...conftest import RunRace, Sized

MESSAGES = 5000
BATCH_SIZE = 100
"""The number of messages per event-loop iteration."""
BODY = b"x" * 100
ROUNDS = 9


class NullOwner:
    """A no-op owner for a server connection that has no socket."""

    def wake(self) -> None:
        """Ignore the wakeup."""

    def log(self, event: str, **fields: object) -> None:
        """Ignore the log event."""


def feed(connection: AMQPConnection | AMQP1Connection, blocks: Sequence[bytes]) -> None:
    """Feed a connection one block per simulated event-loop iteration; discard the output."""
    for block in blocks:
        connection.receive(block)
        connection.take()


def in_blocks(messages: Sequence[bytes]) -> list[bytes]:
    """Join messages into one block per event-loop iteration."""
    return [b"".join(messages[at : at + BATCH_SIZE]) for at in range(0, len(messages), BATCH_SIZE)]


def amqp_1(broker: Broker, ids: Sequence[str | None]) -> Callable[[], None]:
    """Return a function that publishes and consumes over AMQP 1.0."""
    connection = AMQP1Connection(broker, ServerSettings(), Peer(loopback=True), NullOwner())
    connection.receive(SASL_HEADER + frame(0, SaslInit("ANONYMOUS").encoded(), SASL) + AMQP1_HEADER)

    def ask(*records: Record) -> None:
        feed(connection, [frame(0, each.encoded()) for each in records])

    source, target = Source("/queues/one"), Target("/queues/one")
    ask(
        Open("bench"),
        Begin(None, 0, 1 << 30, 1 << 30),
        Attach("in", 0, role=False, source=Source(), target=target, initial_delivery_count=0),
        Attach("out", 1, role=True, snd_settle_mode=1, source=source, target=Target()),
    )
    messages = [
        Transfer(0, number, b"%d" % number, 0).encoded()
        + Header(durable=True).encoded()
        + MessageProperties(message_id=name, content_type="text/plain").encoded()
        + section(DATA, BODY)
        for number, name in enumerate(ids)
    ]
    blocks = in_blocks([frame(0, message) for message in messages])
    count = 0

    def run() -> None:
        nonlocal count
        ask(Flow(count, 1 << 30, 0, 1 << 30, 1, count, len(ids)))
        feed(connection, blocks)
        count += len(ids)

    return run


def amqp_0_9_1(broker: Broker, ids: Sequence[str | None]) -> Callable[[], None]:
    """Return a function that publishes and consumes over AMQP 0-9-1."""
    connection = AMQPConnection(broker, ServerSettings(), Peer(loopback=True), NullOwner())
    connection.receive(PROTOCOL_HEADER)
    methods: list[tuple[int, MethodRecord]] = [
        (0, spec.ConnectionStartOk({}, "PLAIN", b"\x00guest\x00guest")),
        (0, spec.ConnectionTuneOk(2047, 131_072, 0)),
        (0, spec.ConnectionOpen("/")),
        (1, spec.ChannelOpen()),
        (1, spec.ConfirmSelect()),
        (1, spec.BasicConsume("other", "c", no_ack=True)),
    ]
    feed(connection, [method_frame(number, method) for number, method in methods])
    publish = spec.BasicPublish("", "other")
    messages = [
        b"".join(content_frames(1, publish, encode_properties(properties), BODY, 131_072))
        for properties in (
            Properties(content_type="text/plain", delivery_mode=2, message_id=name) for name in ids
        )
    ]
    blocks = in_blocks(messages)
    return lambda: feed(connection, blocks)


@pytest.mark.parametrize("named", [False, True], ids=["alike", "each with an id"])
def bench_amqp_1(run_race: RunRace, sized: Sized, named: bool) -> None:
    number = sized(MESSAGES)
    ids = [f"message-{each}" if named else None for each in range(number)]
    with Broker() as broker:
        channel = broker.connect().channel()
        for queue in ("one", "other"):
            channel.declare_queue(queue)
        ours = Contender("AMQP 1.0", amqp_1(broker, ids), number)
        theirs = Contender("AMQP 0-9-1", amqp_0_9_1(broker, ids), number)
        case = "messages with unique ids" if named else "identical messages"
        run_race(Race(f"server without sockets, {case}", ours, theirs, cost=True), ROUNDS)
