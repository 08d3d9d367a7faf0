"""A minimal AMQP 0-9-1 client on a real socket. It exposes every byte and reads only on request."""

from __future__ import annotations

import socket
import ssl
import struct
from contextlib import ExitStack
from typing import NamedTuple, Self
from urllib.parse import urlsplit

from minibroker.wire.amqp import decode_method, spec
from minibroker.wire.amqp.constants import BODY, HEADER, HEARTBEAT, METHOD, PROTOCOL_HEADER
from minibroker.wire.amqp.frames import method_frame
from minibroker.wire.amqp.spec import MethodRecord

from .waiting import TIMEOUT

FRAME_MAX = 131_072
WITH_CONTENT = (spec.BasicDeliver, spec.BasicGetOk, spec.BasicReturn)


class Received(NamedTuple):
    """A method from the server, with its content if it has any."""

    channel: int
    method: MethodRecord
    header: bytes = b""
    body: bytes = b""


class FrameDecoder:
    """Decodes a server's output, and asserts that the frames are valid."""

    def __init__(self) -> None:
        self.frame_max = 4096
        self.heartbeats = 0
        self.largest = 0
        """The size of the largest frame so far, in bytes."""
        self._open: dict[int, tuple[MethodRecord, bytes | None, bytes, int]] = {}

    def read(self, data: bytes) -> list[Received]:
        """Decode data that ends at a frame boundary."""
        received: list[Received] = []
        at = 0
        while at < len(data):
            kind, channel, size = struct.unpack_from(">BHI", data, at)
            stop = at + 7 + size
            assert data[stop] == 0xCE, "missing frame end marker"
            self.largest = max(self.largest, size + 8)
            assert not self.frame_max or size + 8 <= self.frame_max, "a frame is too large"
            self._frame(kind, channel, data[at + 7 : stop], received)
            at = stop + 1
        return received

    def _frame(self, kind: int, channel: int, payload: bytes, received: list[Received]) -> None:
        if kind == HEARTBEAT:
            assert (channel, payload) == (0, b"")
            self.heartbeats += 1
        elif kind == METHOD:
            assert channel not in self._open, "a method frame interrupts a message's content"
            method = decode_method(payload)
            if isinstance(method, WITH_CONTENT):
                self._open[channel] = (method, None, b"", 0)
            else:
                received.append(Received(channel, method))
        else:
            self._content(kind, channel, payload, received)

    def _content(self, kind: int, channel: int, payload: bytes, received: list[Received]) -> None:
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
            received.append(Received(channel, method, header, body))
        else:
            self._open[channel] = (method, header, body, size)


class RawClient:
    """A socket connected to a URL or a loopback port. The constructor sends no AMQP data.

    As a context manager, it closes the socket on exit without sending `connection.close`.
    """

    def __init__(
        self,
        address: str | int,
        *,
        tls: ssl.SSLContext | None = None,
        receive_buffer: int | None = None,
    ) -> None:
        url = f"amqp://127.0.0.1:{address}" if isinstance(address, int) else address
        self.socket = _connect(url, receive_buffer)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.frames = FrameDecoder()
        self.handshake_reply: MethodRecord | None = None
        """The method that ended the handshake: `connection.open-ok` or `connection.close`."""
        self._buffer = b""
        self._unread: list[Received] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    # -- Opening and closing

    @classmethod
    def login(
        cls,
        address: str | int,
        *,
        user: str = "guest",
        password: str = "guest",
        vhost: str = "/",
        mechanism: str = "PLAIN",
        tls: ssl.SSLContext | None = None,
    ) -> Self:
        """Connect, log in and open channel 1. A rejection is stored in `handshake_reply`."""
        response = b"" if mechanism == "EXTERNAL" else f"\0{user}\0{password}".encode()
        properties = {"capabilities": {"authentication_failure_close": True}}
        with ExitStack() as on_error:
            client = on_error.enter_context(cls(address, tls=tls))
            if client._handshake(spec.ConnectionStartOk(properties, mechanism, response), vhost):
                client.call(spec.ChannelOpen())
            on_error.pop_all()
        return client

    def open(self, *channels: int, heartbeat: int = 0, frame_max: int = FRAME_MAX) -> Self:
        """Log in as guest without capabilities, and open the channels. Every step must succeed."""
        start_ok = spec.ConnectionStartOk({}, "PLAIN", b"\0guest\0guest")
        is_open = self._handshake(start_ok, "/", heartbeat, frame_max)
        assert is_open, self.handshake_reply
        for channel in channels:
            self.ask(channel, spec.ChannelOpen(), spec.ChannelOpenOk)
        return self

    def close_gracefully(self) -> None:
        """Close the connection, shut down the socket, and wait for the server to do the same."""
        self.ask(0, spec.ConnectionClose(), spec.ConnectionCloseOk)
        self.socket.shutdown(socket.SHUT_WR)
        assert self.receive() == b""

    def _handshake(
        self,
        start_ok: spec.ConnectionStartOk,
        vhost: str,
        heartbeat: int = 0,
        frame_max: int | None = None,
    ) -> bool:
        self.socket.sendall(PROTOCOL_HEADER)
        start = self.read_method()
        assert isinstance(start, spec.ConnectionStart), start
        reply = self.ask(0, start_ok, spec.ConnectionTune, spec.ConnectionClose)
        if isinstance(reply, spec.ConnectionTune):
            self.frames.frame_max = reply.frame_max if frame_max is None else frame_max
            tune_ok = spec.ConnectionTuneOk(reply.channel_max, self.frames.frame_max, heartbeat)
            self.send_method(0, tune_ok)
            reply = self.ask(
                0, spec.ConnectionOpen(vhost), spec.ConnectionOpenOk, spec.ConnectionClose
            )
        self.handshake_reply = reply
        return isinstance(reply, spec.ConnectionOpenOk)

    # -- Bytes

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def receive(self) -> bytes:
        """Return the next bytes from the socket, or `b""` if the server closed or reset it."""
        try:
            return self.socket.recv(1 << 20)
        except ConnectionResetError, ConnectionAbortedError:  # Windows raises either
            return b""

    # -- Methods

    def send_method(self, channel: int, method: MethodRecord) -> None:
        self.send(method_frame(channel, method))

    def call(self, method: MethodRecord) -> MethodRecord:
        """Send a method on channel 1, and return the next method without checking it."""
        self.send_method(1, method)
        return self.read_method()

    def ask[Record: MethodRecord](
        self, channel: int, method: MethodRecord, *expected: type[Record]
    ) -> Record:
        """Send a method and return its only reply, which must have one of the expected types."""
        self.send_method(channel, method)
        (reply,) = self.read(1)
        assert reply.channel == channel
        assert isinstance(reply.method, expected), reply
        return reply.method

    def read_method(self) -> MethodRecord:
        """Return the next method. Raise EOFError if the server closes the socket first."""
        if not (received := self.read_at_least(1)):
            raise EOFError("the server closed the socket")
        first, *self._unread = received
        return first.method

    def read(self, count: int) -> list[Received]:
        """Return `count` methods, or fewer if the socket closes. Assert that no more arrived."""
        received = self.read_at_least(count)
        assert len(received) <= count, received
        return received

    def read_at_least(self, count: float) -> list[Received]:
        """Read until `count` methods have arrived or the socket closes, and return all methods."""
        received, self._unread = self._unread, []
        while len(received) < count and (data := self.receive()):
            self._buffer += data
            end = _end_of_complete_frames(self._buffer)
            received += self.frames.read(self._buffer[:end])
            self._buffer = self._buffer[end:]
        return received

    def read_until_closed(self) -> list[Received]:
        """Return all methods that arrive before the server closes the socket."""
        return self.read_at_least(float("inf"))


def close_code(method: object) -> int:
    """Assert that a method is `connection.close`, and return its reply code."""
    assert isinstance(method, spec.ConnectionClose), method
    return method.reply_code


def _connect(url: str, receive_buffer: int | None) -> socket.socket:
    parts = urlsplit(url)
    host, path = parts.hostname or "", parts.path
    unix = parts.scheme.endswith("+unix")
    family = socket.AF_UNIX if unix else socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family)
    sock.settimeout(TIMEOUT)
    if receive_buffer is not None:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
    try:
        if not unix:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.connect(path if unix else (host, parts.port))
    except OSError:
        sock.close()
        raise
    return sock


def _end_of_complete_frames(data: bytes) -> int:
    at = 0
    while len(data) - at >= 8:
        after = at + 8 + struct.unpack_from(">I", data, at + 3)[0]
        if after > len(data):
            break
        at = after
    return at
