"""py-amqp's framing on the socket of a shared data directory, without calls that block forever."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from typing import Any

from .conversions import already_closed, amqp, exceptions
from .shared_timeouts import CHECK_INTERVAL

FRAME_HEADER = struct.Struct(">BHI")
FRAME_END = 0xCE
READ_SIZE = 64 << 10


class SocketTransport(amqp.transport.TCPTransport):  # type: ignore[misc]  # py-amqp has no type hints
    """Reads and writes frames on the socket that `dial` opens, which may be a Unix socket."""

    def __init__(
        self, dial: Callable[[], socket.socket], finish_write: Callable[[memoryview], None]
    ) -> None:
        """Prepare to connect. `finish_write` receives data that the socket had no room for."""
        super().__init__("localhost")
        self._dial = dial
        self._finish_write = finish_write
        self._received = bytearray()

    def _connect(self, host: str, port: int, timeout: float | None) -> None:
        self.sock = self._dial()

    def _set_socket_options(self, socket_settings: object) -> None:
        """Skip the TCP options, which a Unix socket rejects."""
        self.sock.settimeout(CHECK_INTERVAL)

    def write(self, data: bytes) -> None:
        """Send all of `data`."""
        sent = self.send(data)
        if sent < len(data):
            self._finish_write(memoryview(data)[sent:])

    def send(self, data: bytes | memoryview) -> int:
        """Send as much as the socket accepts within a short time, and return the byte count."""
        try:
            return self._open_socket().send(data)
        except TimeoutError, BlockingIOError:
            return 0
        except OSError:
            self.connected = False
            raise

    def read_frames(self, timeout: float, handle: Callable[[Any], object]) -> bool:
        """Receive once, and pass each complete frame to `handle`. Returns `False` on a timeout."""
        sock = self._open_socket()
        try:
            data = sock.recv(READ_SIZE) if timeout == CHECK_INTERVAL else _receive(sock, timeout)
        except TimeoutError, BlockingIOError:
            return False
        except OSError:
            self.connected = False
            raise
        if not data:
            self.connected = False
            raise OSError("Server unexpectedly closed connection")
        received = self._received
        received += data
        while len(received) > FRAME_HEADER.size:
            kind, channel_id, size = FRAME_HEADER.unpack_from(received)
            end = FRAME_HEADER.size + size
            if len(received) <= end:
                break
            if received[end] != FRAME_END:
                raise exceptions.UnexpectedFrame(f"invalid frame end {received[end]:#04x}")
            payload = bytes(received[FRAME_HEADER.size : end])
            del received[: end + 1]
            handle((kind, channel_id, payload))
        return True

    def _open_socket(self) -> socket.socket:
        sock: socket.socket | None = self.sock
        if sock is None:
            raise already_closed("connection")
        return sock

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.sock!r}>"


def _receive(sock: socket.socket, timeout: float) -> bytes:
    sock.settimeout(timeout)
    try:
        return sock.recv(READ_SIZE)
    finally:
        sock.settimeout(CHECK_INTERVAL)
