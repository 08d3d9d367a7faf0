"""A TCP proxy that simulates different kinds of connection loss."""

from __future__ import annotations

import socket
import struct
import threading
from contextlib import suppress
from typing import Self

__all__ = ["Proxy", "serve_fixed_reply"]


class Proxy:
    """A TCP proxy to one loopback port. As a context manager, it closes on exit."""

    def __init__(self, port: int) -> None:
        self.target = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._pairs: list[tuple[socket.socket, socket.socket]] = []
        self._lock = threading.Lock()
        self.accepted = 0
        self.discarding = False
        """Whether to discard data in both directions instead of forwarding it."""
        self.cut_after: int | None = None
        """Reset the connection after this many bytes from clients, usually in mid-frame."""
        self.cut_after_broker_bytes: int | None = None
        """Reset the connection after this many bytes from the broker."""
        self.refusing = False
        """Whether to close new connections immediately."""
        self.before_request = lambda: None
        """Called before each piece of a client's data is forwarded, which waits meanwhile."""
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def url(self, scheme: str = "amqp") -> str:
        """Return the URL that clients connect to."""
        return f"{scheme}://127.0.0.1:{self.port}/"

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self.accepted += 1
            if self.refusing:
                client.close()
                continue
            try:
                server = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                client.close()
                continue
            # Nagle's algorithm delays a call after a publish by 40 ms.
            for each in (client, server):
                with suppress(OSError):  # reset already
                    each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self._lock:
                self._pairs.append((client, server))
            for source, sink, back in ((client, server, False), (server, client, True)):
                threading.Thread(
                    target=self._forward, args=(source, sink, back, (client, server)), daemon=True
                ).start()

    def _forward(
        self,
        source: socket.socket,
        sink: socket.socket,
        back: bool,
        pair: tuple[socket.socket, socket.socket],
    ) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if self.discarding:
                    continue
                if not back:
                    self.before_request()
                left = self.cut_after_broker_bytes if back else self.cut_after
                if left is not None and len(data) >= left:
                    sink.sendall(data[:left])
                    self.cut_after = self.cut_after_broker_bytes = None
                    self._reset(pair)
                    return
                if left is not None:
                    if back:
                        self.cut_after_broker_bytes = left - len(data)
                    else:
                        self.cut_after = left - len(data)
                sink.sendall(data)
        if not self.discarding:
            self._close(pair)

    def _reset(self, pair: tuple[socket.socket, socket.socket]) -> None:
        for each in pair:
            with suppress(OSError):  # closed meanwhile
                each.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._close(pair)

    def _close(self, pair: tuple[socket.socket, socket.socket]) -> None:
        for each in pair:
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()

    def cut(self) -> None:
        """Reset all connections."""
        with self._lock:
            pairs, self._pairs = self._pairs, []
        for pair in pairs:
            self._reset(pair)

    def cut_and_resume(self) -> None:
        """Reset all connections, then stop discarding data so that new connections work."""
        with self._lock:  # delays new connections until forwarding has resumed
            pairs, self._pairs = self._pairs, []
            for pair in pairs:
                self._reset(pair)
            self.discarding = False

    def close(self) -> None:
        """Stop listening and reset all connections."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._accepting.join()  # it may still be setting up a connection that must be cut too
        self.cut()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def serve_fixed_reply(answer: bytes) -> tuple[socket.socket, int]:
    """Start a listener that replies to its first client with `answer`. Return it and its port."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        client, _ = listener.accept()
        with client:
            client.recv(100)
            client.sendall(answer)
            client.recv(100)

    threading.Thread(target=serve, daemon=True).start()
    return listener, listener.getsockname()[1]
