"""A native protocol test client wired directly to a server connection, without sockets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from minibroker.server import ServerSettings
from minibroker.server.native import NativeConnection
from minibroker.server.sasl import Peer
from minibroker.wire.amqp import spec
from minibroker.wire.amqp.spec import LAYOUTS, MethodRecord
from minibroker.wire.native import (
    LOGIN,
    MAGIC,
    METHOD,
    OPEN,
    PUBLISH,
    Reader,
    frame,
    method_frame,
    method_of,
)

from ..pair import FakeSocketOwner

if TYPE_CHECKING:
    from minibroker import Broker

__all__ = ["CLOSE", "NativeClient", "Payload"]

Payload = list[Any]
CLOSE = spec.ConnectionClose, spec.ChannelClose


class NativeClient:
    """A client that returns replies as payloads, and methods as `[METHOD, channel, record]`."""

    def __init__(
        self, broker: Broker, settings: ServerSettings | None = None, peer: Peer | None = None
    ) -> None:
        self.outlet = FakeSocketOwner()
        self.settings = settings or ServerSettings()
        self.server = NativeConnection(
            broker, self.settings, peer or Peer(loopback=True), self.outlet
        )
        self.reader = Reader(self.settings.native_frame_max + 4096)
        self.greeted = b""
        self.hello: dict[str, Any] = {}

    def raw(self, data: bytes) -> list[Payload]:
        """Send bytes and return the replies."""
        self.server.receive(data)
        return self.read()

    def read(self) -> list[Payload]:
        """Return the server's pending output as payloads."""
        data = b"".join(self.server.take())
        if len(self.greeted) < len(MAGIC):
            rest = len(MAGIC) - len(self.greeted)
            self.greeted, data = self.greeted + data[:rest], data[rest:]
        return [_decode(payload) for payload in self.reader.feed(data)]

    def settle(self) -> list[Payload]:
        """Read until the server has no more output, and return the payloads."""
        received: list[Payload] = []
        while more := self.read():
            received += more
        return received

    def send(self, *payloads: list[Any]) -> list[Payload]:
        """Send frames."""
        return self.raw(b"".join(map(frame, payloads)))

    def ask(self, channel: int, method: MethodRecord) -> Any:
        """Send a method and return its only reply."""
        [[kind, number, answer]] = self.raw(method_frame(channel, method))
        assert (kind, number) == (METHOD, channel)
        return answer

    def send_method(self, channel: int, method: MethodRecord) -> list[Payload]:
        """Send a method and return all replies."""
        return self.raw(method_frame(channel, method))

    def greet(self) -> dict[str, Any]:
        """Exchange protocol headers and return the server's greeting."""
        [[_, _, self.hello]] = self.raw(MAGIC)
        return self.hello

    def login(self, **fields: Any) -> list[Payload]:
        """Send LOGIN, by default as guest."""
        login = {"mechanism": "PLAIN", "response": b"\0guest\0guest", "vhost": "/", **fields}
        return self.send([LOGIN, 0, login])

    def open(self, *channels: int, **fields: Any) -> NativeClient:
        """Complete the handshake and open the given channels."""
        self.greet()
        [answer] = self.login(**fields)
        assert answer[0] == OPEN, answer
        for number in channels:
            assert self.ask(number, spec.ChannelOpen()) == spec.ChannelOpenOk()
        return self

    def publish(
        self, channel: int, *bodies: bytes, exchange: str = "", key: str = "q",
        properties: bytes = b"", mandatory: bool = False,
    ) -> list[Payload]:  # fmt: skip
        """Publish a batch with one route."""
        return self.send([PUBLISH, channel, [[exchange, key, properties, mandatory], *bodies]])

    def declare(self, queue: str = "q", channel: int = 1, **fields: Any) -> spec.QueueDeclareOk:
        """Declare a queue."""
        answer: spec.QueueDeclareOk = self.ask(channel, spec.QueueDeclare(queue, **fields))
        return answer

    def ready(self, queue: str = "q", channel: int = 1) -> int:
        """Return the number of ready messages in a queue."""
        return self.declare(queue, channel, passive=True).message_count


def _decode(payload: Payload) -> Payload:
    if payload[0] == METHOD:
        return [METHOD, payload[1], method_of(payload[2], payload[3:])]
    return payload


assert LAYOUTS
