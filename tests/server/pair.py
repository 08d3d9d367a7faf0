"""An AMQP 0-9-1 test client wired directly to a server connection, without sockets.

It decodes the server's output, and checks that it consists of complete frames within the negotiated
size.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from minibroker.server import ServerSettings
from minibroker.server.amqp import AMQPConnection
from minibroker.server.sasl import Peer
from minibroker.wire.amqp import decode_method, encode_properties, spec
from minibroker.wire.amqp.constants import BODY, HEADER, HEARTBEAT, METHOD, PROTOCOL_HEADER
from minibroker.wire.amqp.frames import content_frames, method_frame

if TYPE_CHECKING:
    from minibroker import Broker, Properties
    from minibroker.wire.amqp.spec import MethodRecord
    from minibroker.wire.fields import Table

__all__ = ["PLAIN", "Client", "Frames", "Outlet", "Said", "frame", "publishing", "raw_method"]

FRAME_MAX = 131_072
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
WITH_CONTENT = (spec.BasicDeliver, spec.BasicGetOk, spec.BasicReturn)
Record = TypeVar("Record", bound="MethodRecord")


class Said(NamedTuple):
    """A method from the server, with its content if it has any."""

    channel: int
    method: MethodRecord
    header: bytes = b""
    body: bytes = b""


class Outlet:
    """Replaces the socket layer of a connection, and records wake-ups and log events."""

    def __init__(self) -> None:
        self.woken_times = 0
        self.events: list[tuple[str, dict[str, object]]] = []

    def wake(self) -> None:
        self.woken_times += 1

    def log(self, event: str, **fields: object) -> None:
        self.events.append((event, fields))


class Frames:
    """Decodes a server's output, and asserts that the frames are valid."""

    def __init__(self) -> None:
        self.frame_max = 4096
        self.heartbeats = 0
        self.largest = 0
        """The size of the largest frame so far, in bytes."""
        self._open: dict[int, tuple[MethodRecord, bytes | None, bytes, int]] = {}

    def read(self, data: bytes) -> list[Said]:
        """Decode data that ends at a frame boundary."""
        said: list[Said] = []
        at = 0
        while at < len(data):
            kind, channel, size = struct.unpack_from(">BHI", data, at)
            stop = at + 7 + size
            assert data[stop] == 0xCE, "missing frame end marker"
            self.largest = max(self.largest, size + 8)
            assert not self.frame_max or size + 8 <= self.frame_max, "a frame is too large"
            self._frame(kind, channel, data[at + 7 : stop], said)
            at = stop + 1
        return said

    def _frame(self, kind: int, channel: int, payload: bytes, said: list[Said]) -> None:
        if kind == HEARTBEAT:
            assert (channel, payload) == (0, b"")
            self.heartbeats += 1
        elif kind == METHOD:
            assert channel not in self._open, "a method frame interrupts a message's content"
            method = decode_method(payload)
            if isinstance(method, WITH_CONTENT):
                self._open[channel] = (method, None, b"", 0)
            else:
                said.append(Said(channel, method))
        else:
            self._content(kind, channel, payload, said)

    def _content(self, kind: int, channel: int, payload: bytes, said: list[Said]) -> None:
        method, header, body, size = self._open.pop(channel)
        if kind == HEADER:
            assert header is None
            class_id, weight, size = struct.unpack_from(">HHQ", payload)
            assert (class_id, weight) == (60, 0)
            header = payload[12:]
        else:
            assert kind == BODY
            assert payload
            body += payload
        assert len(body) <= size
        if len(body) == size:
            assert header is not None
            said.append(Said(channel, method, header, body))
        else:
            self._open[channel] = (method, header, body, size)


class Client:
    """An AMQP 0-9-1 client and the server side of its connection."""

    def __init__(
        self,
        broker: Broker,
        settings: ServerSettings | None = None,
        *,
        peer: Peer | None = None,
        capabilities: tuple[str, ...] = CAPABILITIES,
    ) -> None:
        self.outlet = Outlet()
        self.settings = settings or ServerSettings()
        self.server = AMQPConnection(
            broker, self.settings, peer or Peer(loopback=True), self.outlet
        )
        self.frames = Frames()
        self.capabilities = capabilities

    # -- Bytes

    def feed(self, data: bytes) -> list[Said]:
        """Send bytes and return the replies."""
        self.server.receive(data)
        return self.said()

    def said(self) -> list[Said]:
        """Return the server's pending output as methods."""
        return self.frames.read(self.raw())

    def raw(self) -> bytes:
        """Return the server's pending output as bytes."""
        return b"".join(self.server.take())

    # -- Methods

    def send(self, channel: int, *methods: MethodRecord) -> list[Said]:
        """Send methods and return the replies."""
        return self.feed(b"".join(method_frame(channel, method) for method in methods))

    def ask(self, channel: int, method: MethodRecord, answer: type[Record]) -> Record:
        """Send a method and return its only reply, which must be of type `answer`."""
        said = self.send(channel, method)
        assert len(said) == 1, said
        assert said[0].channel == channel
        assert isinstance(said[0].method, answer), said
        return said[0].method

    def publish(self, channel: int, body: bytes, **fields: object) -> list[Said]:
        """Publish; see `publishing` for the fields."""
        return self.feed(publishing(channel, body, **fields))  # type: ignore[arg-type]  # passed on

    def declare(self, channel: int, queue: str, **fields: object) -> str:
        """Declare a queue, which is durable by default."""
        method = spec.QueueDeclare(queue, **{"durable": True, **fields})  # type: ignore[arg-type]  # passed on
        return self.ask(channel, method, spec.QueueDeclareOk).queue

    # -- Handshake

    def greet(self) -> spec.ConnectionStart:
        """Send the protocol header."""
        (said,) = self.feed(PROTOCOL_HEADER)
        assert isinstance(said.method, spec.ConnectionStart)
        return said.method

    def start_ok(self, properties: Table | None = None) -> spec.ConnectionStartOk:
        """Return the reply to `connection.start`."""
        if properties is None:
            properties = {"capabilities": dict.fromkeys(self.capabilities, True)}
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


def publishing(  # the fields of basic.publish and of its content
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
