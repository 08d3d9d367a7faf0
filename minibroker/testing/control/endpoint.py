"""The HTTP server of the control API: JSON requests and responses, for local programs only.

Requests from browsers are rejected. The server is the standard library's, with one thread per
connection, so a request that waits for the broker to settle does not delay other requests.
"""

from __future__ import annotations

import json
import logging
import socket
import socketserver
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BufferedReader
from typing import Any, cast
from urllib.parse import SplitResult, parse_qsl, urlsplit

from ...common.descriptors import max_open_files
from ...common.failures import FailureLog
from ...common.json_size import parse_json
from ...server.port_reservations import reserve_automatic_port
from ...server.sockets import ensure_no_listener
from ...wire.as_json import to_readable_json

POLL_INTERVAL = 0.05
"""Seconds between checks for shutdown, and the delay before a failed operation is retried."""
MAX_BODY_SIZE = 64 << 20
"""The maximum size of a request body, in bytes."""
MAX_VALUES = 2_000_000
"""The maximum number of JSON values in a body, which may contain a message. See `json_size`."""
IO_TIMEOUT = 60.0
"""Seconds that a client may pause before its first request, within a request, or in reading a
response. There is no timeout between requests, because a test may be stopped in a debugger.
"""
MAX_CONNECTIONS = 500
"""The maximum number of connections, up to a quarter of the open file limit."""
LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "[::1]")
"""The host names accepted in the `Host` header. A web page that reaches this port through DNS
rebinding sends its own host name and is rejected.
"""
logger = logging.getLogger("minibroker.control")


class HttpError(Exception):
    """An HTTP error response with a status and a message. `extra` is merged into the JSON body."""

    def __init__(self, status: int, text: str, extra: Mapping[str, object] | None = None) -> None:
        super().__init__(text)
        self.status = status
        self.extra = dict(extra or {})


class Endpoint(ThreadingHTTPServer):
    """An HTTP server that listens on a loopback address until `close` is called. Thread-safe.

    Args:
        handler: Called in any thread with the method, the path and the request fields. Its return
            value is sent as JSON. It may raise `HttpError`.
        host: `127.0.0.1` or `::1`.
        port: The TCP port; 0 picks a free one.

    Raises:
        OSError: The address cannot be bound.
    """

    timeout = POLL_INTERVAL
    request_queue_size = 64
    allow_reuse_address = sys.platform != "win32"  # there, it would bind a port that is in use

    def __init__(
        self,
        handler: Callable[[str, str, dict[str, object]], object],
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> None:
        self.handler = handler
        self._failures = FailureLog()
        self._connections: set[socket.socket] = set()
        self.waiting: dict[socket.socket, None] = {}
        """The connections without a complete request, in the order in which they began to wait."""
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        ensure_no_listener(host, port)
        super().__init__((host, port), _Handler)
        self.host, self.port = host, self.server_port
        url_host = f"[{host}]" if ":" in host else host
        self.url = f"http://{url_host}:{self.server_port}"
        """The base URL, without a trailing slash."""
        self._closed = False
        self._thread = threading.Thread(target=self._run, name="minibroker-control", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._closed:
            try:
                self.handle_request()  # returns after `timeout` if no request arrives
            except Exception as error:  # noqa: BLE001 -- logged, and the server keeps running
                self._failures.report("the control API", error)
                time.sleep(POLL_INTERVAL)

    def close(self) -> None:
        """Stop listening, without waiting for requests in progress. Idempotent."""
        self._closed = True
        self._thread.join()
        self.server_close()

    def server_bind(self) -> None:
        """Bind the socket, skipping `HTTPServer`'s host name lookup, which can take seconds."""
        is_automatic = not self.server_address[1]
        socketserver.TCPServer.server_bind(self)
        if is_automatic:
            reserve_automatic_port(self.socket)
        self.server_name, self.server_port = "localhost", self.server_address[1]

    def get_request(self) -> tuple[socket.socket, object]:
        """Accept a connection, and pause after a failure.

        Without the pause, the standard library retries in a busy loop when the process is out of
        file descriptors.
        """
        try:
            return super().get_request()
        except OSError as error:
            self._failures.report("accepting a request", error)
            time.sleep(POLL_INTERVAL)
            raise

    def verify_request(self, request: Any, client_address: object) -> bool:
        """Admit a connection. At the limit, it replaces the one that has waited longest."""
        limit = min(MAX_CONNECTIONS, (max_open_files() or 4 * MAX_CONNECTIONS) // 4)
        if len(self._connections) >= limit:
            oldest = next(iter(self.waiting.copy()), None)
            if oldest is None:
                return False
            self._forget(oldest)
            with suppress(OSError):  # it has just been closed
                oldest.shutdown(socket.SHUT_RDWR)
        self._connections.add(request)
        self.waiting[request] = None
        return True

    def shutdown_request(self, request: Any) -> None:
        """Close a connection."""
        self._forget(request)
        super().shutdown_request(request)

    def _forget(self, connection: socket.socket) -> None:
        self._connections.discard(connection)
        self.waiting.pop(connection, None)

    def handle_error(self, request: object, client_address: object) -> None:
        """Log a request's error; an early client disconnect is logged at debug level only."""
        error = sys.exception()
        if isinstance(error, ConnectionError | TimeoutError) or error is None:
            logger.debug("%s", client_address, exc_info=True)  # noqa: LOG014 -- in a handler
        else:
            self._failures.report("handling a request", error)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server_version = "minibroker"
    sys_version = ""
    disable_nagle_algorithm = True  # avoids a 40 ms wait for the client's delayed ACK
    wbufsize = -1
    timeout = IO_TIMEOUT

    def handle(self) -> None:
        """Handle requests until the connection ends. The wait between them has no timeout."""
        self.close_connection = True
        self.handle_one_request()
        while not self.close_connection:
            cast("Endpoint", self.server).waiting[self.connection] = None
            self.connection.settimeout(None)
            cast("BufferedReader", self.rfile).peek(1)
            self.connection.settimeout(self.timeout)
            self.handle_one_request()

    def _handle(self) -> None:
        endpoint = cast("Endpoint", self.server)
        try:
            self._check_host_and_origin(endpoint.server_port)
            body, target = self._read_body(), self._target()
            endpoint.waiting.pop(self.connection, None)
            result = endpoint.handler(self.command, target.path, self._fields(target.query, body))
        except HttpError as error:
            self._send(error.status, {"error": str(error), **error.extra})
        except Exception as error:
            logger.exception("%s %r: internal error", self.command, self.path)
            self._send(
                500, {"error": f"internal error, see the broker's log for details: {error!r}"}
            )
        else:
            self._send(200, result)

    do_GET = do_POST = do_DELETE = _handle  # noqa: N815 -- http.server's method names

    def _check_host_and_origin(self, port: int) -> None:
        """Reject requests that could come from a browser or that are addressed to another host."""
        hosts = self.headers.get_all("Host", [])
        if len(hosts) != 1 or hosts[0].lower() not in [f"{name}:{port}" for name in LOOPBACK_HOSTS]:
            self.close_connection = True
            raise HttpError(403, f"the Host header must be localhost:{port}, got {hosts}")
        if "Origin" in self.headers:
            self.close_connection = True
            raise HttpError(403, "requests from browsers (with an Origin header) are not allowed")

    def _target(self) -> SplitResult:
        try:
            return urlsplit(self.path)
        except ValueError as error:
            raise HttpError(400, f"invalid URL: {error}") from None

    def _fields(self, query_string: str, body: bytes) -> dict[str, object]:
        content = self._parse_body(body)
        query = parse_qsl(query_string, keep_blank_values=True)
        if content and self.command != "POST":
            raise HttpError(
                400, f"a {self.command} request cannot have a body; pass the fields in the query"
            )
        for name, count in Counter(name for name, _ in query).items():
            if count > 1:
                raise HttpError(400, f"field {name!r} appears more than once in the query")
            if name in content:
                raise HttpError(400, f"field {name!r} appears in both the query and the body")
        return {**dict(query), **content}

    def _parse_body(self, body: bytes) -> dict[str, object]:
        if self.command == "POST" and self.headers.get_content_type() != "application/json":
            raise HttpError(415, "Content-Type must be application/json")
        try:
            content = parse_json(body or b"{}", MAX_VALUES)
        except ValueError as error:
            raise HttpError(400, f"the request body is not valid JSON: {error}") from None
        if content is None:  # Go encodes a nil map as null
            return {}
        if not isinstance(content, dict):
            raise HttpError(400, "the request body must be a JSON object: {...}")
        return cast("dict[str, object]", content)

    def _read_body(self) -> bytes:
        lengths = self.headers.get_all("Content-Length", ["0"])
        length = lengths[0].strip()
        if "Transfer-Encoding" in self.headers or len(lengths) > 1 or not _is_number(length):
            self.close_connection = True
            raise HttpError(
                411,
                "exactly one Content-Length is required, and Transfer-Encoding is not supported",
            )
        if int(length) > MAX_BODY_SIZE:
            self.close_connection = True
            raise HttpError(
                413, f"the request body has {length} bytes; the limit is {MAX_BODY_SIZE}"
            )
        try:
            return self.rfile.read(int(length))
        except ConnectionError, TimeoutError:
            self.close_connection = True
            raise HttpError(408, "the request body did not arrive") from None

    def _send(self, status: int, content: object) -> None:
        body = _encode(content).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("X-Content-Type-Options", "nosniff")
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """Send `http.server`'s own error responses as JSON."""
        self.close_connection = True
        if code == HTTPStatus.NOT_IMPLEMENTED:
            code, message = 405, f"method {self.command} is not supported; use GET, POST or DELETE"
        self._send(code, {"error": message or HTTPStatus(code).phrase})

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 -- inherited name
        """Log requests at debug level only, because tests send many."""
        logger.debug(format, *args)


def _encode(content: object) -> str:
    try:
        return json.dumps(content, allow_nan=False)
    except TypeError, ValueError:  # a client stored a value that JSON lacks
        return json.dumps(to_readable_json(content))


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 20
