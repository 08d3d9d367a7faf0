"""Minimal STOMP 1.2 clients on plain sockets, so that the server dominates the measured time."""

from __future__ import annotations

import re
import socket
import time
from itertools import count
from select import select
from typing import TYPE_CHECKING

from .messages import Batch, as_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["StompLoad"]

QUEUES = 4
PREFETCH = 100
BLOCK = 50
"""The number of messages in one write."""
WINDOW = 400
"""The maximum number of messages that await their delivery or their receipt."""
TIMEOUT = 60
ACK_TOKEN = re.compile(rb"\nack:([^\n]+)")


class _Client:
    """A logged-in connection. Message bodies must not contain NUL."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._partial = b""
        self.call(b"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0")

    def call(self, frame: bytes) -> None:
        """Send a frame and wait for its reply."""
        self.socket.sendall(frame)
        while not self.read():
            pass

    def read(self) -> bytes:
        """Read once, and return the frames that are now complete."""
        data = self.socket.recv(1 << 18)
        assert data, "the server has closed the connection"
        frames, end, self._partial = (self._partial + data).rpartition(b"\0")
        assert b"ERROR\n" not in frames, frames
        return frames + end


class StompLoad:
    """A publisher, and a consumer that acks each message of several queues individually.

    With `persistent`, each message is persistent and requests a receipt.
    """

    def __init__(self, port: int, number: int, *, persistent: bool) -> None:
        self._number, self._persistent = number, persistent
        self._prefix = "persistent" if persistent else "transient"
        self._batch = Batch(self._frames(), number)
        self.cpu_shares: list[float] = []
        """The fraction of each transfer's duration that this process spent on the CPU."""
        self._writer, self._reader = _Client(port), _Client(port)
        for queue in range(QUEUES):
            self._reader.call(
                f"SUBSCRIBE\nid:{queue}\ndestination:/queue/{self._prefix}-{queue}\n"
                f"ack:client-individual\nprefetch-count:{PREFETCH}\nreceipt:r\n\n\0".encode()
            )

    def prepare(self) -> None:
        """Encode the messages of the next transfer."""
        self._batch.renew()

    def transfer(self) -> None:
        """Publish the messages, and wait for all deliveries and receipts."""
        start, cpu_start = time.perf_counter(), time.process_time()
        writer, reader, number = self._writer, self._reader, self._number
        sent = delivered = 0
        receipts = 0 if self._persistent else number
        while (done := min(delivered, receipts)) < number:
            while sent < number and sent + BLOCK - done <= WINDOW:
                writer.socket.sendall(b"".join(self._batch.messages[sent : sent + BLOCK]))
                sent += BLOCK
            ready = select([writer.socket, reader.socket], [], [], TIMEOUT)[0]
            assert ready, f"{delivered} deliveries and {receipts} receipts of {number}"
            if writer.socket in ready:
                receipts += writer.read().count(b"\0")
            if reader.socket in ready:
                tokens = ACK_TOKEN.findall(reader.read())
                reader.socket.sendall(b"".join([b"ACK\nid:%b\n\n\0" % each for each in tokens]))
                delivered += len(tokens)
        # The reply shows that the server has read the last acks.
        reader.call(b"BEGIN\ntransaction:t\n\n\0ABORT\ntransaction:t\nreceipt:r\n\n\0")
        self.cpu_shares.append((time.process_time() - cpu_start) / (time.perf_counter() - start))

    def close(self) -> None:
        """Close both sockets."""
        self._reader.socket.close()
        self._writer.socket.close()

    def _frames(self) -> Iterator[bytes]:
        for number, (body, properties) in zip(count(), as_bytes()):
            headers = {
                "destination": f"/queue/{self._prefix}-{number % QUEUES}",
                "content-type": "application/json",
                "content-length": len(body),
                "amqp-message-id": properties["message_id"],
                "correlation-id": properties["correlation_id"],
                **properties["headers"],
                **({"persistent": "true", "receipt": number} if self._persistent else {}),
            }
            head = "".join(f"{name}:{value}\n" for name, value in headers.items())
            yield b"SEND\n%b\n%b\0" % (head.encode(), body)
