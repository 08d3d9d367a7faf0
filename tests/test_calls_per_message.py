"""A coarse guard on the Python calls per message, a cost that does not depend on the machine.

It catches a gross regression, such as twice the work. The benchmarks measure smaller changes.
"""

from collections import Counter
from contextlib import contextmanager

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.server import ServerSettings
from minibroker.server.amqp import AMQPConnection
from minibroker.server.sasl import Peer
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.frames import content_frames, method_frame
from minibroker_client import Connection, Queue

from .support.counting import calls

MESSAGES = 100


@contextmanager
def through_the_client(broker):
    """Yield a function that publishes, consumes and acks messages in the broker's process."""
    acked = []

    def transfer():
        acked.clear()
        for number in range(MESSAGES):
            producer.publish(b"body", message_id=f"m{number}", headers={"number": number})
            connection.drain_events(timeout=0)
        assert acked == list(range(MESSAGES))

    def on_message(_body, message):
        message.ack()
        acked.append(message.headers["number"])

    with Connection(broker) as connection:
        producer = connection.Producer(routing_key="jobs")
        with connection.Consumer(Queue("jobs"), callbacks=[on_message]):
            yield transfer


class NullSocketOwner:
    """Replaces the socket layer of a connection, and does nothing."""

    def wake(self):
        """Ignore the wake-up."""

    def log(self, event, **fields):
        """Discard the event."""


def connected(broker, *methods):
    """Return a connection that has opened channel 1 and received these methods on it."""
    connection = AMQPConnection(broker, ServerSettings(), Peer(loopback=True), NullSocketOwner())
    connection.receive(b"AMQP\x00\x00\x09\x01")
    start = spec.ConnectionStartOk({}, "PLAIN", b"\x00guest\x00guest")
    for method in (start, spec.ConnectionTuneOk(2047, 131_072, 0), spec.ConnectionOpen("/")):
        connection.receive(method_frame(0, method))
    for method in (spec.ChannelOpen(), *methods):
        connection.receive(method_frame(1, method))
    connection.take()
    return connection


@contextmanager
def through_the_server(broker):
    """Yield a function that passes confirmed messages and their acks through the AMQP server."""
    consume = spec.BasicConsume("jobs", "c")
    consumer = connected(broker, spec.QueueDeclare("jobs"), spec.BasicQos(0, MESSAGES), consume)
    publisher = connected(broker, spec.ConfirmSelect())
    header = encode_properties(Properties(content_type="text/plain", delivery_mode=2))
    message = b"".join(content_frames(1, spec.BasicPublish("", "jobs"), header, b"body", 131_072))
    acks = [method_frame(1, spec.BasicAck(tag + 1)) for tag in range(2 * MESSAGES)]

    def transfer():
        publisher.receive(message * MESSAGES)
        assert b"".join(consumer.take()).count(b"body") == MESSAGES
        publisher.take()
        consumer.receive(b"".join(acks[:MESSAGES]))
        del acks[:MESSAGES]

    yield transfer


@pytest.mark.parametrize(
    ("path", "persistent", "limit"),
    [
        pytest.param(through_the_client, False, 32, id="memory"),
        pytest.param(through_the_client, True, 290, id="directory"),
        pytest.param(through_the_server, False, 16, id="server"),
    ],
)
def test_calls_per_message_have_not_doubled(path, persistent, limit, tmp_path):
    storage = {"data": tmp_path, "fsync": "never"} if persistent else {}
    with Broker(clock=ManualClock(), **storage) as broker, path(broker) as transfer:
        transfer()  # fills the caches
        called = calls(transfer)
    assert len(called) / MESSAGES <= limit, Counter(called).most_common(20)
