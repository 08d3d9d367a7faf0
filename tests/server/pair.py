"""An AMQP 0-9-1 test client wired directly to a server connection, without sockets.

It decodes the server's output, and checks that it consists of complete frames within the negotiated
size.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any

from minibroker.server import ServerSettings
from minibroker.server.amqp import AMQPConnection
from minibroker.server.sasl import Peer
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.constants import EXTENSIONS, METHOD, PROTOCOL_HEADER
from minibroker.wire.amqp.frames import content_frames, method_frame

from ..support.raw_client import FRAME_MAX, FrameDecoder, Received

if TYPE_CHECKING:
    from minibroker import Broker, Properties
    from minibroker.wire.amqp.spec import MethodRecord
    from minibroker.wire.fields import Table

PLAIN = b"\x00\x00"
"""The encoding of empty properties."""
CAPABILITIES = (
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "authentication_failure_close",
)


class FakeSocketOwner:
    """Replaces the socket layer of a connection, and records wake-ups and log events."""

    def __init__(self) -> None:
        self.wakeups = 0
        self.events: list[tuple[str, dict[str, object]]] = []

    def wake(self) -> None:
        self.wakeups += 1

    def log(self, event: str, **fields: object) -> None:
        self.events.append((event, fields))


class Client:
    """An AMQP 0-9-1 client and the server side of its connection."""

    def __init__(
        self,
        broker: Broker,
        settings: ServerSettings | None = None,
        *,
        peer: Peer | None = None,
        capabilities: tuple[str, ...] = CAPABILITIES,
        properties: Table | None = None,
    ) -> None:
        self.outlet = FakeSocketOwner()
        self.settings = settings or ServerSettings()
        self.server = AMQPConnection(
            broker, self.settings, peer or Peer(loopback=True), self.outlet
        )
        self.frames = FrameDecoder()
        self.capabilities = capabilities
        self.properties = properties or {}
        """The client properties, apart from the capabilities."""

    # -- Bytes

    def feed(self, data: bytes) -> list[Received]:
        """Send bytes and return the replies."""
        self.server.receive(data)
        return self.read()

    def read(self) -> list[Received]:
        """Return the server's pending output as methods."""
        return self.frames.read(self.raw())

    def raw(self) -> bytes:
        """Return the server's pending output as bytes."""
        return b"".join(self.server.take())

    # -- Methods

    def send(self, channel: int, *methods: MethodRecord) -> list[Received]:
        """Send methods and return the replies."""
        return self.feed(b"".join(method_frame(channel, method) for method in methods))

    def ask[Record: MethodRecord](
        self, channel: int, method: MethodRecord, answer: type[Record]
    ) -> Record:
        """Send a method and return its only reply, which must be of type `answer`."""
        received = self.send(channel, method)
        assert len(received) == 1, received
        assert received[0].channel == channel
        assert isinstance(received[0].method, answer), received
        return received[0].method

    def publish(self, channel: int, body: bytes, **fields: object) -> list[Received]:
        """Publish; see `publish_frames` for the fields."""
        return self.feed(publish_frames(channel, body, **fields))  # type: ignore[arg-type]  # passed on

    def declare(self, channel: int, queue: str, **fields: object) -> str:
        """Declare a queue, which is durable by default."""
        method = spec.QueueDeclare(queue, **{"durable": True, **fields})  # type: ignore[arg-type]  # passed on
        return self.ask(channel, method, spec.QueueDeclareOk).queue

    # -- Handshake

    def greet(self) -> spec.ConnectionStart:
        """Send the protocol header."""
        (received,) = self.feed(PROTOCOL_HEADER)
        assert isinstance(received.method, spec.ConnectionStart)
        return received.method

    def start_ok(self, properties: Table | None = None) -> spec.ConnectionStartOk:
        """Return the reply to `connection.start`."""
        if properties is None:
            properties = {"capabilities": dict.fromkeys(self.capabilities, True), **self.properties}
        return spec.ConnectionStartOk(properties, "PLAIN", b"\x00guest\x00guest")

    def login(self) -> spec.ConnectionTune:
        """Log in and return the server's `connection.tune`."""
        self.greet()
        return self.ask(0, self.start_ok(), spec.ConnectionTune)

    def open(
        self,
        *channels: int,
        vhost: str = "/",
        channel_max: int | None = None,
        frame_max: int = FRAME_MAX,
        heartbeat: int = 0,
    ) -> Client:
        """Complete the handshake and open the given channels."""
        tune = self.login()
        most = tune.channel_max if channel_max is None else channel_max
        assert self.send(0, spec.ConnectionTuneOk(most, frame_max, heartbeat)) == []
        self.frames.frame_max = frame_max
        self.ask(0, spec.ConnectionOpen(vhost), spec.ConnectionOpenOk)
        for channel in channels:
            self.ask(channel, spec.ChannelOpen(), spec.ChannelOpenOk)
        return self


def extended_client(broker: Broker, **extensions: Any) -> Client:
    """Return a client that selects the extensions of `minibroker://`, with the given fields."""
    return Client(broker, properties={EXTENSIONS: extensions})


def publish_frames(  # the fields of basic.publish and of its content
    channel: int,
    body: bytes,
    *,
    exchange: str = "",
    key: str = "",
    mandatory: bool = False,
    immediate: bool = False,
    properties: Properties | None = None,
    header: bytes = PLAIN,
    frame_max: int = FRAME_MAX,
) -> bytes:
    """Return the method, header and body frames of a publish."""
    method = spec.BasicPublish(exchange, key, mandatory, immediate)
    if properties is not None:
        header = encode_properties(properties)
    return b"".join(content_frames(channel, method, header, body, frame_max))


def frame(kind: int, channel: int, payload: bytes, end: int = 0xCE) -> bytes:
    """Return a frame without validating its type, payload or end marker."""
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + bytes((end,))


def raw_method(channel: int, class_id: int, method_id: int, fields: bytes = b"") -> bytes:
    """Return a method frame without validating its IDs or fields."""
    return frame(METHOD, channel, struct.pack(">HH", class_id, method_id) + fields)
