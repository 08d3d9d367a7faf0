"""A finalizer may send on a connection while it interrupts another send.

Python 3.11 can collect garbage, and so run a `__del__` method, whenever it allocates a container.
Later versions collect only where they also run signal handlers.
"""

import dis
import sys
from itertools import count

import pytest

from minibroker.wire.amqp.spec import ConfirmSelect, QueueDeclare
from minibroker_client.network.socket_writer import SocketWriter

from ....support.tracing import run_traced

pytestmark = pytest.mark.skipif(
    sys.version_info >= (3, 12), reason="allocations no longer run the garbage collector"
)

ALLOCATIONS = {dis.opmap[name] for name in ("BUILD_LIST", "BUILD_SLICE", "BUILD_TUPLE")}


def run_with_finalizer(operation, finalizer, step):
    """Call `finalizer` at allocation number `step` in the client. Returns whether it ran."""
    allocations = count()

    def trace(frame, event, _):
        if not frame.f_globals["__name__"].startswith("minibroker_client."):
            return None
        frame.f_trace_opcodes = True
        allocates = event == "opcode" and frame.f_code.co_code[frame.f_lasti] in ALLOCATIONS
        if allocates and next(allocations) == step:
            finalizer()
        return trace

    run_traced(trace, operation)
    return next(allocations) > step


class Session:
    """A channel that holds two unacked messages, and writes through a `SocketWriter`."""

    def __init__(self, pair, confirms):
        self.pair, self.channel = pair, pair.channel()
        self.queue = self.channel.call(QueueDeclare("", exclusive=True)).queue
        if confirms:
            self.channel.call(ConfirmSelect())
        self.channel.consume(self.queue, pair.deliveries.append)
        pair.publish(self.channel, b"a", b"b", routing_key=self.queue)
        pair.drain()
        self.sender = SocketWriter(pair.client, self.write)

    def write(self, data):
        self.pair.server.receive(bytes(data))
        return len(data)

    def send(self, tag, *bodies):
        self.channel.ack(tag)
        self.pair.client.send_heartbeat()
        self.pair.publish(self.channel, *bodies, routing_key=self.queue)
        self.sender.push()


@pytest.mark.integration
@pytest.mark.parametrize("confirms", [False, True])
@pytest.mark.parametrize("size", [1, 300_000])
def test_each_publish_and_ack_is_sent_once(connect, confirms, size):
    first, second = b"1" * size, b"2" * size
    for step in count():
        session = Session(connect().open(), confirms)
        if not run_with_finalizer(
            lambda session=session: session.send(1, first, second),
            lambda session=session: session.send(2, b"finalizer"),
            step,
        ):
            break
        bodies = session.pair.drain()
        assert not session.channel.closed, step  # a repeated ack closes the channel
        assert not session.channel.unconfirmed, step
        bodies.remove(b"finalizer")
        assert bodies == [b"a", b"b", first, second], step
    assert step > 10
