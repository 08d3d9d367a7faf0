"""The number of Python calls per message, end to end: a cost that is independent of the machine."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.server import ServerSettings
from minibroker.server.amqp import AMQPConnection
from minibroker.server.sasl import Peer
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.frames import content_frames, method_frame

from ..support.counting import calls

if TYPE_CHECKING:
    from minibroker.wire.amqp.spec import MethodRecord

BATCH = 100
"""Messages per event-loop iteration. The budget includes the overhead of each iteration."""
BUDGET = 11


class NullSocketOwner:
    """Replaces the socket layer of a connection, and does nothing."""

    def wake(self) -> None:
        """Ignore the wake-up."""

    def log(self, event: str, **fields: object) -> None:
        """Discard the event."""


def connected(broker: Broker, *methods: MethodRecord) -> AMQPConnection:
    """Return a connection that has opened channel 1 and received these methods on it."""
    connection = AMQPConnection(broker, ServerSettings(), Peer(loopback=True), NullSocketOwner())
    connection.receive(b"AMQP\x00\x00\x09\x01")
    start = spec.ConnectionStartOk({}, "PLAIN", b"\x00guest\x00guest")
    tune: MethodRecord = spec.ConnectionTuneOk(2047, 131_072, 0)
    for method in (start, tune, spec.ConnectionOpen("/")):
        connection.receive(method_frame(0, method))
    for method in (spec.ChannelOpen(), *methods):
        connection.receive(method_frame(1, method))
    connection.take()
    return connection


@pytest.mark.parametrize("acked", ["each", "all at once", "by themselves"])
@pytest.mark.parametrize("confirmed", [False, True])
def test_publish_deliver_ack_from_bytes_to_bytes_takes_eleven_python_calls(
    acked: str, confirmed: bool
) -> None:
    no_ack = acked == "by themselves"
    with Broker(clock=ManualClock()) as broker:
        consume = spec.BasicConsume("jobs", "c", no_ack=no_ack)
        consumer = connected(broker, spec.QueueDeclare("jobs"), spec.BasicQos(0, 200), consume)
        publisher = connected(broker, *[spec.ConfirmSelect()] * confirmed)
        header = encode_properties(Properties(content_type="text/plain", delivery_mode=2))
        message = content_frames(1, spec.BasicPublish("", "jobs"), header, b"x" * 100, 131_072)
        block = b"".join(message) * BATCH
        tag = 0

        def turn() -> None:
            nonlocal tag
            publisher.receive(block)
            consumer.take()
            publisher.take()
            first, tag = tag + 1, tag + BATCH
            if acked == "all at once":
                consumer.receive(method_frame(1, spec.BasicAck(tag, multiple=True)))
            elif acked == "each":
                tags = range(first, tag + 1)
                consumer.receive(b"".join(method_frame(1, spec.BasicAck(each)) for each in tags))

        turn()
        ours = {"method_frame", "encode_method", "Layout.encode", "encode_short_string"}
        counted = [name for name in calls(turn) if name not in ours and "turn.<locals>" not in name]
        most = BUDGET + confirmed  # the confirm itself is a record
        assert len(counted) / BATCH <= most, Counter(counted).most_common(14)
