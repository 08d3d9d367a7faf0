"""A STOMP test client wired directly to a server connection, without sockets."""

from __future__ import annotations

from typing import NamedTuple

from minibroker.server import ServerSettings
from minibroker.server.sasl import Peer
from minibroker.server.stomp import STOMPConnection
from minibroker.wire import stomp

from ..pair import FakeSocketOwner


class Frame(NamedTuple):
    command: str
    headers: dict[str, str]
    body: bytes


def encode(command, body=b"", **headers):
    """Encode a frame. An underscore in a header's name stands for a hyphen."""
    pairs = [(name.replace("_", "-"), str(value)) for name, value in headers.items()]
    return stomp.frame(command, pairs, body)


class Stomp:
    """A STOMP client and the server side of its connection."""

    def __init__(self, broker, peer=None, **settings):
        self.outlet = FakeSocketOwner()
        peer = peer or Peer(loopback=True)
        self.server = STOMPConnection(broker, ServerSettings(**settings), peer, self.outlet)

    def connect(self, **headers):
        """Log in, and return this client."""
        (answer,) = self.send("CONNECT", accept_version="1.2", **headers)
        assert answer.command == "CONNECTED", answer
        return self

    def send(self, command, body=b"", **headers):
        """Send a frame and return the replies."""
        return self.feed(encode(command, body, **headers))

    def feed(self, data):
        """Send bytes and return the replies."""
        self.server.receive(data)
        return self.read()

    def read(self):
        """Return the frames since the last call. Each piece of output must be one frame."""
        frames = []
        for piece in self.server.take():
            if piece == b"\n":
                frames.append(Frame("", {}, b""))
                continue
            head, _, rest = piece.partition(b"\n\n")
            command, headers = stomp._parse_head(head.decode(errors="surrogateescape"))
            assert 0 not in head
            assert rest[int(headers.get("content-length", 0)) :] == stomp.END
            frames.append(Frame(command, headers, rest.removesuffix(stomp.END)))
        return frames

    @property
    def is_closed(self):
        return self.server.ending or self.server.discarding


def summary(frames):
    """Return each frame's receipt ID, error message or body."""
    return [
        each.headers.get("receipt-id") or each.headers.get("message") or each.body
        for each in frames
    ]
