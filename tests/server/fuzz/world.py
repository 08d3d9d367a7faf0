"""The fuzzing harness: a broker, a bystander client, and the invariants checked after
each input.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from faulty import FaultyFiles
from minibroker import Broker, ManualClock
from minibroker.server import ServerSettings
from minibroker.server.amqp.publishing import CACHE_SIZE
from minibroker.server.protocol import CLOSED, CLOSING, MAX_REPLY_BACKLOG, OPEN
from minibroker.wire.amqp import spec

from ...support.invariants import check_invariants
from ...support.raw_client import Received
from ..pair import Client

if TYPE_CHECKING:
    from collections.abc import Iterable

__all__ = ["REPLY_CODES", "Harness", "snapshot"]

REPLY_CODES = frozenset({311, 312, 313, 320, 402, 403, 404, 405, 406}) | frozenset(
    {501, 502, 503, 504, 505, 506, 530, 540, 541}
)
"""The reply codes that the specification defines."""
MAX_REPLY_SIZE = 8 << 20
"""The maximum reply size for one piece of input, in bytes. The messages here are small."""
SETTINGS = ServerSettings(frame_max=131_072, channel_max=2047)
BROKER_OPTIONS: list[dict[str, Any]] = [
    {"profile": "rabbitmq-3.10"},
    {"profile": "rabbitmq-4.2"},
    {"profile": "rabbitmq-4.3", "memory_limit": 20_000},
    {"profile": "rabbitmq-3.10", "logged": True},
]
"""Broker options, used in rotation. `logged` selects an append-only log in memory."""


class Harness:
    """A broker under test, and a bystander client that must remain unaffected."""

    def __init__(self, number: int = 0) -> None:
        self.options = dict(BROKER_OPTIONS[number % len(BROKER_OPTIONS)])
        self.files = FaultyFiles() if self.options.pop("logged", False) else None
        self.clock = ManualClock()
        self.broker = self._broker()
        self.bystander = Client(self.broker, SETTINGS).open(1)
        self.inputs = 0

    def _broker(self) -> Broker:
        return Broker(clock=self.clock, data=self.files, segment_size=65_536, **self.options)

    def new_client(self) -> Client:
        """Return a new client that has not started the handshake."""
        return Client(self.broker, SETTINGS)

    def feed(self, client: Client, data: Iterable[bytes]) -> list[Received]:
        """Send bytes, and check that the replies are valid and bounded."""
        received: list[Received] = []
        for piece in data:
            received += send_and_read(client, piece)
            check_size(client, piece)
        received += client.read() if client.server.state is OPEN else []
        check_closes(client, received)
        self.inputs += 1
        return received

    def after(self, client: Client) -> None:
        """Disconnect the client, and check that the broker still serves the bystander."""
        client.server.lost()
        assert client.server.state is CLOSED
        bystander = self.bystander
        assert bystander.send(1, spec.BasicQos(0, 1)) == [Received(1, spec.BasicQosOk())]
        if self.inputs % 50 == 0:
            self.check_invariants()

    def check_invariants(self) -> None:
        """Check the broker's invariants, and that the bystander can publish and get a message."""
        self.broker.sync()
        check_invariants(self.broker)
        host = self.broker.vhosts["/"]
        assert len(host.connections) == 1, "a disconnected client's connection leaked"
        self.clock.advance(1)
        if self.broker._model.flow_control.blocked:
            with self.broker._model.lock:
                for queue in list(host.queues.values()):
                    host.remove_queue(queue)
            assert not self.broker._model.flow_control.blocked
        self.bystander.read()
        self.bystander.declare(1, "bystander", durable=False, exclusive=True)
        self.bystander.publish(1, b"still here", key="bystander")
        (got,) = self.bystander.send(1, spec.BasicGet("bystander", no_ack=True))
        assert got.body == b"still here"

    def close(self) -> None:
        """Check and close the broker. If it has storage, check that it can be reopened."""
        self.check_invariants()
        self.broker.close()
        if self.files is not None:
            with self._broker() as again:
                check_invariants(again)


def send_and_read(client: Client, piece: bytes) -> list[Received]:
    """Send bytes and return the replies, or none if the server rejects the protocol header."""
    client.server.receive(piece)
    raw = client.raw()
    assert len(raw) <= MAX_REPLY_SIZE
    frame_max: int = client.server.deliveries.frame_max  # type: ignore[attr-defined]  # of AMQP
    client.frames.frame_max = max(frame_max, 8192) if frame_max else 0
    if raw.startswith(b"AMQP"):
        assert client.server.ending
        assert len(raw) == 8
        return []
    return client.frames.read(raw)


def check_size(client: Client, piece: bytes) -> None:
    """Assert that the connection's buffers and caches are within their limits."""
    server = client.server
    buffered = sum(map(len, server.reader._parts))
    assert buffered <= server.reader.limit + 8 + len(piece), "too much is buffered"
    assert server.reply_bytes <= MAX_REPLY_BACKLOG
    assert server.out == []
    assert len(server.channels) <= max(server.channel_max, 0)
    assert len(server.publisher._methods) <= CACHE_SIZE
    assert len(server.properties.known) <= CACHE_SIZE
    if server.model is not None:
        assert not server.model.closed or not server.channels


def check_closes(client: Client, received: list[Received]) -> None:
    """Assert that every close has a standard reply code that is not an internal error."""
    for each in received:
        if isinstance(each.method, spec.ConnectionClose | spec.ChannelClose):
            assert each.method.reply_code in REPLY_CODES
            assert each.method.reply_text
    closes = [each for each in received if isinstance(each.method, spec.ConnectionClose)]
    assert len(closes) <= 1
    if closes:
        assert client.server.state in {CLOSING, CLOSED}
    if client.server.state is CLOSING:
        assert not client.server.channels


def snapshot(broker: Broker) -> dict[str, object]:
    """Return the broker state that a rejected method must not change."""
    host = broker.vhosts["/"]
    seen: dict[str, object] = {}
    for name, queue in host.queues.items():
        seen[f"queue {name}"] = (
            queue.kind,
            queue.message_count,
            queue.unacked,
            [consumer.tag for consumer in queue.consumers.all],
        )
    for name, exchange in host.exchanges.items():
        bound = sorted(
            (each.destination.name, each.routing_key, repr(each.arguments))
            for each in exchange.bindings
        )
        seen[f"exchange {name}"] = (exchange.type, exchange.internal, bound)
    return seen
