"""A minimal AMQP connection that sends any method and returns every method that it receives.

It is blocking, and every wait has a timeout. Apart from the login it never replies on its own: the
caller handles closes, channels and replies.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import NamedTuple

from ...common.real_time import monotonic
from ...common.urls import read_url
from ...wire.amqp import spec
from ...wire.amqp.constants import PROTOCOL_HEADER
from ...wire.amqp.frames import content_frames, method_frame
from ...wire.amqp.reading import Command, CommandAssembler, FrameReader
from ...wire.fields import Table

TIMEOUT = 10.0
"""Seconds allowed for connecting, and for a reply to a request that is not part of a program."""
END = Command(0, spec.ConnectionClose(0, "the socket has ended"))
"""The sentinel that is received last, when the socket has closed."""
_CAPABILITIES = (
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "publisher_confirms",
)


class Address(NamedTuple):
    """The parts of `amqp://user:password@host:port/vhost`."""

    host: str
    port: int
    user: str
    password: str
    vhost: str

    def __repr__(self) -> str:
        return f"<Address amqp://{self.user}@{self.host}:{self.port}/{self.vhost}>"

    @classmethod
    def parse(cls, url: str) -> Address:
        """Parse an AMQP URL, using RabbitMQ's defaults for missing parts.

        Raises:
            ValueError: The URL is not an `amqp://` URL with a host.
        """
        if "://" not in url:
            raise ValueError("expected a URL of the form amqp://host, but the scheme is missing")
        parts = read_url(url)
        if parts.scheme != "amqp" or not parts.host:
            raise ValueError(
                f"expected a URL of the form amqp://host, got {parts.scheme}://{parts.host}"
            )
        user, password = parts.user or "guest", parts.password or "guest"
        return cls(parts.host, parts.port or 5672, user, password, parts.vhost or "/")


class CannotConnect(OSError):
    """The broker is unreachable or rejected the login."""


class RawConnection:
    """An open, logged-in connection. The constructor raises `CannotConnect` on failure."""

    def __init__(self, address: Address) -> None:
        self.closed = False
        """Whether the socket has been closed, by either side."""
        self.version = ""
        """The version that the server announced."""
        self._contents = CommandAssembler()
        self._reader = FrameReader(self._on_frame)
        self._received: list[Command] = []
        where = f"{address.host}:{address.port}"
        try:
            self._socket = socket.create_connection((address.host, address.port), TIMEOUT)
        except OSError as error:
            raise CannotConnect(f"{where}: {error}") from error
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.frame_max = self._log_in(address)
        except OSError as error:
            self._socket.close()
            raise CannotConnect(f"{where}: {error}") from error

    def _log_in(self, address: Address) -> int:
        self._socket.sendall(PROTOCOL_HEADER)
        start = self._expect(spec.ConnectionStart)
        self.version = str(start.server_properties.get("version", ""))
        properties: Table = {
            "capabilities": dict.fromkeys(_CAPABILITIES, True),
            "product": "minibroker",
        }
        response = f"\0{address.user}\0{address.password}".encode()
        self.send(0, spec.ConnectionStartOk(properties, "PLAIN", response))
        tune = self._expect(spec.ConnectionTune)
        self.send(0, spec.ConnectionTuneOk(tune.channel_max, tune.frame_max, 0))
        self.send(0, spec.ConnectionOpen(address.vhost))
        self._expect(spec.ConnectionOpenOk)
        return tune.frame_max

    def _expect[T](self, kind: type[T]) -> T:
        for incoming in self.receive(monotonic() + TIMEOUT):
            if isinstance(incoming.method, kind):
                return incoming.method
            raise OSError(f"expected {kind.__name__}, received {incoming.method}")
        raise OSError("the server did not respond")

    def send(self, channel: int, method: spec.MethodRecord) -> None:
        """Send a method without content."""
        self._write(method_frame(channel, method))

    def publish(
        self, channel: int, method: spec.MethodRecord, properties: bytes, body: bytes
    ) -> None:
        """Send a method with content. `properties` is already encoded."""
        self._write(b"".join(content_frames(channel, method, properties, body, self.frame_max)))

    def _write(self, data: bytes) -> None:
        with suppress(OSError):  # as for any client, data sent to a closed peer is lost
            self._socket.sendall(data)

    def close(self) -> None:
        """Close the socket without the AMQP closing handshake."""
        self.closed = True
        self._socket.close()

    def receive(self, deadline: float) -> list[Command]:
        """Return the received methods, waiting for one until the deadline or the socket closes."""
        while not self._received and not self.closed:
            remaining = deadline - monotonic()
            if remaining <= 0:
                break
            self._socket.settimeout(remaining)
            self._read()
        commands, self._received = self._received, []
        return commands

    def _read(self) -> None:
        try:
            data = self._socket.recv(1 << 18)
        except TimeoutError:
            return
        except OSError:
            data = b""
        if data:
            self._reader.read(data)
        else:
            self.close()
            self._received.append(END)

    def _on_frame(self, kind: int, channel: int, payload: bytes) -> None:
        command = self._contents.take(kind, channel, payload)
        if command is not None:
            self._received.append(command)
