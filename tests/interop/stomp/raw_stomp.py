"""A STOMP client on a plain socket that shares no code with MiniBroker's codec."""

from __future__ import annotations

import re
import socket
from contextlib import suppress

from ...support.waiting import TIMEOUT

CLOSED = "closed"
CONTROL_CHARACTERS = {"NUL": "\0", "LF": "\n", "CR": "\r", "SP": " ", "xFF": "\udcff"}


def encode(line: str) -> bytes:
    """Return the bytes of a frame in the notation of the conversations."""
    if line.startswith("raw "):
        text = line.removeprefix("raw ")
    else:
        head, _, body = line.partition(" | ")
        command, _, headers = head.partition(" ")
        text = "\n".join([command, *filter(None, headers.split(", ")), "", body]) + "\0"
    text = re.sub(r"<(\w)\*(\d+)>", lambda found: found[1] * int(found[2]), text)
    for name, character in CONTROL_CHARACTERS.items():
        text = text.replace(f"<{name}>", character)
    return text.encode(errors="surrogateescape")


def _notation(data: bytes) -> str:
    text = data.decode(errors="surrogateescape")
    for name, character in CONTROL_CHARACTERS.items():
        text = re.sub(r" \Z" if character == " " else character, f"<{name}>", text)
    return re.sub(r"(\w)\1{99,}", lambda found: f"<{found[1]}*{len(found[0])}>", text)


class RawStomp:
    """A connection that sends and receives frames in the notation of the conversations."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._received = b""

    def send(self, line: str) -> None:
        """Send a frame. If the server has closed the socket, `receive` reports that."""
        with suppress(ConnectionError):
            self.socket.sendall(encode(line))

    def receive(self) -> str:
        """Return the next frame, without unescaping its headers, or `CLOSED`."""
        try:
            return self._read_frame()
        except ConnectionError:
            assert not self._received, "the server closed the socket within a frame"
            return CLOSED

    def close(self) -> None:
        self.socket.close()

    def _read_frame(self) -> str:
        while not (command := self._read_until(b"\n")):
            pass  # a heartbeat
        headers = list(iter(lambda: self._read_until(b"\n"), b""))
        lengths = [each for each in headers if each.startswith(b"content-length:")]
        size = int(lengths[0].partition(b":")[2]) if lengths else 0
        body = self._read_until(b"\0\n", size)
        assert len(body) == size, f"wrong content-length: {headers} {body!r}"
        if command == b"ERROR" and lengths:
            headers.remove(lengths[0])  # the text may contain generated names
        head = f"{_notation(command)} {', '.join(map(_notation, headers))}"
        return f"{head} | {_notation(body)}" if body else head

    def _read_until(self, end: bytes, start: int = 0) -> bytes:
        while (position := self._received.find(end, start)) < 0:
            if not (more := self.socket.recv(1 << 16)):
                raise ConnectionResetError
            self._received += more
        found, self._received = self._received[:position], self._received[position + len(end) :]
        return found
