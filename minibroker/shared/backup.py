"""The "backup" service, which sends a snapshot through a shared directory's socket.

The client writes the copy itself, because the broker may run as another user or in another
container. After the handshake, the client sends one byte. The server then sends each chunk as a
handshake message with `file` and `size`, followed by the data, and finally `{}` or an error.
"""

from __future__ import annotations

import socket
from collections.abc import Generator, Iterator
from contextlib import closing, suppress

from ..errors import LogError
from . import handshake

STALL_TIMEOUT = 300.0
"""Seconds without progress after which either side gives up."""


def send_snapshot(sock: socket.socket, chunks: Generator[tuple[str, bytes]]) -> None:
    """Send a snapshot and close the socket. Blocks until the client has received it."""
    with sock, closing(chunks), suppress(OSError):
        sock.settimeout(STALL_TIMEOUT)
        if sock.recv(1):
            for message in _encode(chunks):
                sock.sendall(message)


def _encode(chunks: Iterator[tuple[str, bytes]]) -> Iterator[bytes]:
    try:
        for name, data in chunks:
            yield handshake.encode({"file": name, "size": len(data)}) + data
        yield handshake.encode({})
    except Exception as error:  # noqa: BLE001 -- raised by the client
        yield handshake.encode(handshake.error_message(error))


def receive_snapshot(sock: socket.socket) -> Iterator[tuple[str, bytes]]:
    """Yield the chunks of a snapshot. Raises `LogError` or `OSError` unless all of them arrive."""
    sock.settimeout(STALL_TIMEOUT)
    sock.sendall(b"\n")
    with sock.makefile("rb") as stream:
        while (line := stream.readline(handshake.MAX_LINE)).endswith(b"\n"):
            message = handshake.decode(line)
            handshake.raise_if_error(message)
            if "file" not in message:
                return
            yield message["file"], stream.read(message["size"])
    raise LogError("the broker stopped before the backup was complete")
