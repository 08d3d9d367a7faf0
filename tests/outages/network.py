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
CHUNK_SIZE = 1024
"""The number of bytes that a slow network forwards at once."""


class Tunnel:
    """A client's connection and the corresponding connection to the server."""

    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.sockets = client, server
        self.is_blackholed = False

    def reset(self) -> None:
        """Reset both connections, as a router does. Data in transit is lost."""
        for sock in self.sockets:
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)


class Network:
    """A TCP proxy that simulates outages. As a context manager, it closes on exit."""

    def __init__(self, port: int) -> None:
        self.target = port
        self.forwarded = 0
        """The number of bytes forwarded, in both directions."""
        self.refuses_connections = False
        """Whether new connections are refused."""
        self.speed: float | None = None
        """The bandwidth limit in each direction, in bytes per second."""
        self._flowing = threading.Event()
        self._flowing.set()
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._tunnels: set[Tunnel] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER)
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        """Reset all connections."""
        for tunnel in self._all():
            tunnel.reset()

    def blackhole(self) -> None:
        """Silently discard all further data on the existing connections."""
        for tunnel in self._all():
            tunnel.is_blackholed = True

    def silence(self, silent: bool) -> None:
        """Pause forwarding, or resume it without losing data."""
        if silent:
            self._flowing.clear()
        else:
            self._flowing.set()

    def close(self) -> None:
        """Stop listening and reset all connections."""
        self._ended.set()
        self._flowing.set()
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _all(self) -> list[Tunnel]:
        with self._lock:
            return list(self._tunnels)

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            server = None
            with suppress(OSError):
                server = (
                    None
                    if self.refuses_connections
                    else socket.create_connection(("127.0.0.1", self.target))
                )
            if server is None:
                client.close()
                continue
            tunnel = Tunnel(client, server)
            with self._lock:
                self._tunnels.add(tunnel)
            threading.Thread(target=self._serve, args=(tunnel,), daemon=True).start()

    def _serve(self, tunnel: Tunnel) -> None:
        client, server = tunnel.sockets
        back = threading.Thread(target=self._forward, args=(tunnel, server, client), daemon=True)
        back.start()
        self._forward(tunnel, client, server)
        back.join()
        with self._lock:
            self._tunnels.discard(tunnel)
        client.close()
        server.close()

    def _forward(self, tunnel: Tunnel, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(CHUNK_SIZE if self.speed else 1 << 16):
                self._flowing.wait()
                if tunnel.is_blackholed:
                    continue
                if self.speed:
                    self._ended.wait(len(data) / self.speed)
                sink.sendall(data)
                self.forwarded += len(data)
        for sock in tunnel.sockets:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
