"""An unreliable simulated network between clients and one loopback port."""

from __future__ import annotations

import socket
import struct
import threading
from contextlib import suppress
from typing import Self

__all__ = ["Network"]

BUFFER = 16 * 1024
"""The receive buffer size in bytes. It is small so that a slow network blocks the sender."""
PART = 1024
"""The number of bytes that a slow network forwards at once."""


class Way:
    """A client's connection and the corresponding connection to the server."""

    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.ends = client, server
        self.forgotten = False

    def reset(self) -> None:
        """Reset both connections, as a router does. Data in transit is lost."""
        for end in self.ends:
            with suppress(OSError):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Network:
    """A TCP proxy that simulates outages. As a context manager, it closes on exit."""

    def __init__(self, port: int) -> None:
        self.target = port
        self.passed = 0
        """The number of bytes forwarded, in both directions."""
        self.away = False
        """Whether new connections are refused."""
        self.speed: float | None = None
        """The bandwidth limit in each direction, in bytes per second."""
        self._speaks = threading.Event()
        self._speaks.set()
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._ways: set[Way] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER)
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        """Reset all connections."""
        for way in self._all():
            way.reset()

    def forget(self) -> None:
        """Silently discard all further data on the existing connections."""
        for way in self._all():
            way.forgotten = True

    def silence(self, silent: bool) -> None:
        """Pause forwarding, or resume it without losing data."""
        if silent:
            self._speaks.clear()
        else:
            self._speaks.set()

    def close(self) -> None:
        """Stop listening and reset all connections."""
        self._ended.set()
        self._speaks.set()
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _all(self) -> list[Way]:
        with self._lock:
            return list(self._ways)

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            server = None
            with suppress(OSError):
                server = None if self.away else socket.create_connection(("127.0.0.1", self.target))
            if server is None:
                client.close()
                continue
            way = Way(client, server)
            with self._lock:
                self._ways.add(way)
            threading.Thread(target=self._serve, args=(way,), daemon=True).start()

    def _serve(self, way: Way) -> None:
        client, server = way.ends
        back = threading.Thread(target=self._pass_on, args=(way, server, client), daemon=True)
        back.start()
        self._pass_on(way, client, server)
        back.join()
        with self._lock:
            self._ways.discard(way)
        client.close()
        server.close()

    def _pass_on(self, way: Way, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(PART if self.speed else 1 << 16):
                self._speaks.wait()
                if way.forgotten:
                    continue
                if self.speed:
                    self._ended.wait(len(data) / self.speed)
                sink.sendall(data)
                self.passed += len(data)
        for end in way.ends:
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
