"""The HTTP API for clients of a data directory, such as `minibroker peek --url file:///dir`.

A client has already proved that it can write the directory, so it needs no login, and none of the
limits that protect an HTTP port apply. Only the standard library is used. Request bodies must have
a `Content-Length`.
"""

from __future__ import annotations

import asyncio
import socket
from http import HTTPStatus
from http.client import HTTPException, parse_headers
from io import BytesIO
from urllib.parse import unquote

from ..core.broker import CoreBroker
from ..model.users import DIRECTORY_USER
from .dispatch import RESOURCES, error_response, method_not_allowed, report_bug, run_handler
from .errors import ApiError, not_found
from .login import Login
from .node import Node
from .request import ApiRequest, ApiResponse, Resource, by_path, path_pattern

LOGIN = Login(DIRECTORY_USER, frozenset({"administrator"}))
PATTERNS = [(path_pattern(f"/api{path}"), path, rows) for path, rows in by_path(RESOURCES).items()]


class DirectoryApi:
    """Serves a broker's HTTP API on connected sockets. Use it from a single event loop."""

    def __init__(self, broker: CoreBroker) -> None:
        self._node = Node(broker)
        self._clients: dict[asyncio.StreamWriter, asyncio.Event] = {}
        """For each client, an event that is set once its connection has ended."""

    async def serve(self, sock: socket.socket) -> None:
        """Answer requests on an authenticated socket until the client closes it, then close it."""
        reader, writer = await asyncio.open_connection(sock=sock)
        self._clients[writer] = asyncio.Event()
        try:
            while True:
                request = await _read_request(reader)
                writer.write(_encode(await asyncio.to_thread(self._respond, *request)))
                await writer.drain()
        except EOFError, OSError, ValueError, HTTPException, asyncio.LimitOverrunError:
            pass  # the client has disconnected, or its input is not HTTP
        finally:
            writer.close()
            self._clients.pop(writer).set()

    async def close(self) -> None:
        """Disconnect all clients, and wait for the requests in progress to finish."""
        for writer in self._clients:
            writer.transport.abort()
        for ended in list(self._clients.values()):
            await ended.wait()

    def _respond(
        self, method: str, target: str, headers: dict[str, str], content: bytes
    ) -> ApiResponse:
        path, _, query = target.partition("?")
        try:
            row, names = _match(method, path)
            asked = ApiRequest(
                self._node, row, LOGIN, names, query, headers, content, is_local=True
            )
            return run_handler(method, asked)
        except ApiError as refused:
            return error_response(refused)
        except Exception as error:  # noqa: BLE001 -- reported
            return error_response(report_bug(self._node, f"{method} {path}", error))


def _match(method: str, path: str) -> tuple[Resource, dict[str, str]]:
    """Return the row for a raw path, and the decoded path parameters. Raises `ApiError`."""
    for pattern, template, rows in PATTERNS:
        if found := pattern.match(path.removesuffix("/")):
            if method not in rows:
                raise method_not_allowed(template, method)
            return rows[method], {name: unquote(text) for name, text in found.groupdict().items()}
    raise not_found()


async def _read_request(reader: asyncio.StreamReader) -> tuple[str, str, dict[str, str], bytes]:
    """Read a request, and return its method, target, headers and body."""
    head = BytesIO(await reader.readuntil(b"\r\n\r\n"))
    method, target, _ = head.readline().decode("latin-1").split(" ")
    headers = {name.lower(): value for name, value in parse_headers(head).items()}
    return method, target, headers, await reader.readexactly(int(headers.get("content-length", 0)))


def _encode(response: ApiResponse) -> bytes:
    headers = {**response.headers, "content-length": len(response.body)}
    if response.media_type is not None:
        headers["content-type"] = response.media_type
    lines = [f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + response.body
