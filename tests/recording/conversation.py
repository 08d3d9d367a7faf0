"""A scripted client-broker conversation on channel 1, fed to a recorder as bytes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from minibroker.recording.connection import ConnectionRecorder
from minibroker.recording.events import Event
from minibroker.wire.amqp import encode_properties, spec
from minibroker.wire.amqp.constants import PROTOCOL_HEADER
from minibroker.wire.amqp.frames import content_frames, method_frame
from minibroker.wire.properties import PLAIN, Properties

if TYPE_CHECKING:
    from minibroker.recording.connection import Bodies
    from minibroker.wire.amqp.spec import MethodRecord

__all__ = ["SECRET", "Conversation", "content", "greeting"]

SECRET = b"\0guest\0dontwritethis"


def content(
    method: MethodRecord,
    body: bytes = b"",
    properties: Properties = PLAIN,
    channel: int = 1,
    frame_max: int = 4096,
) -> bytes:
    """Encode a method and its content as frames."""
    return b"".join(content_frames(channel, method, encode_properties(properties), body, frame_max))


def greeting(vhost: str = "/", frame_max: int = 4096) -> tuple[bytes, bytes]:
    """Return the client's bytes and the broker's bytes of a connection handshake."""
    from_client = [
        spec.ConnectionStartOk({"product": "Test", "password": "x"}, "PLAIN", SECRET),
        spec.ConnectionSecureOk(SECRET),
        spec.ConnectionTuneOk(10, frame_max, 0),
        spec.ConnectionOpen(vhost),
        spec.ConnectionUpdateSecret(SECRET, "expired"),
    ]
    from_broker = [
        spec.ConnectionStart(),
        spec.ConnectionSecure(b"?"),
        spec.ConnectionTune(10, frame_max, 0),
        spec.ConnectionOpenOk(),
        spec.ConnectionUpdateSecretOk(),
    ]
    return (
        PROTOCOL_HEADER + b"".join(method_frame(0, each) for each in from_client),
        b"".join(method_frame(0, each) for each in from_broker),
    )


class Conversation:
    """Feeds frames to a recorder whose clock advances by one millisecond per event."""

    def __init__(self, bodies: Bodies = "all") -> None:
        self.events: list[Event] = []
        self.recorder = ConnectionRecorder(
            1, self.events.append, lambda: float(len(self.events)), bodies
        )

    def open(self, vhost: str = "/") -> Conversation:
        """Open the connection and channel 1, and discard the resulting events."""
        client, server = greeting(vhost)
        self.recorder.received("client", client)
        self.recorder.received("server", server)
        self.call(spec.ChannelOpen(), spec.ChannelOpenOk())
        self.events.clear()
        return self

    def client(self, *methods: MethodRecord, channel: int = 1) -> None:
        """Send methods from the client."""
        for method in methods:
            self.recorder.received("client", method_frame(channel, method))

    def server(self, *methods: MethodRecord, channel: int = 1) -> None:
        """Send methods from the broker."""
        for method in methods:
            self.recorder.received("server", method_frame(channel, method))

    def call(self, method: MethodRecord, reply: MethodRecord) -> None:
        """Send a request from the client and its reply from the broker."""
        self.client(method)
        self.server(reply)

    def publish(
        self, exchange: str, key: str, body: bytes = b"", properties: Properties = PLAIN
    ) -> None:
        self.recorder.received(
            "client", content(spec.BasicPublish(exchange, key), body, properties)
        )

    def last[E: Event](self, kind: type[E]) -> E:
        """Return the last event, and assert its type."""
        event = self.events[-1]
        assert isinstance(event, kind), self.events
        return event
