"""HTTP for the endpoint: JSON in, JSON out, for programs on this machine and for no browser.

A server of the standard library in threads of its own: whoever waits for a broker to settle holds
up nobody else.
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
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import cast
from urllib.parse import parse_qsl, urlsplit

from ...common.failures import Failures

POLL = 0.05
"""Seconds between two looks whether it is to end, and until what failed is tried again."""
MAX_BODY = 64 << 20
"""Bytes of a body."""
OWN_NAMES = ("127.0.0.1", "localhost", "[::1]")
"""What a client may call this machine. A page of a browser that was led here by a name of its own
(DNS rebinding) calls it by that name.
"""
logger = logging.getLogger("minibroker.control")


class HttpError(Exception):
    """Refuses a request with a status and a reason. `more` is added to the JSON of the answer."""

    def __init__(self, status: int, text: str, more: Mapping[str, object] | None = None) -> None:
        super().__init__(text)
        self.status = status
        self.more = dict(more or {})


class Endpoint(ThreadingHTTPServer):
    """Listens on a loopback address, until `close`. Thread-safe.

    Args:
        answer: called in any thread with the method, the path and the fields; what it returns is
            sent as JSON. Raises HttpError.
        host: 127.0.0.1 or ::1.
        port: 0 takes a free one.

    Raises OSError when it cannot listen there.
    """

    timeout = POLL
    request_queue_size = 64

    def __init__(
        self,
        answer: Callable[[str, str, dict[str, object]], object],
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> None:
        self.answer = answer
        self._failures = Failures()
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), _Handler)
        shown = f"[{host}]" if ":" in host else host
        self.url = f"http://{shown}:{self.server_port}"
        """Where it is, without a slash at the end."""
        self._closed = False
        self._thread = threading.Thread(target=self._run, name="minibroker-control", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._closed:
            try:
                self.handle_request()  # or it is over after POLL
            except Exception as error:  # noqa: BLE001 -- it is told, and the endpoint goes on
                self._failures.tell("the endpoint", error)
                time.sleep(POLL)

    def close(self) -> None:
        """Listen no more. Who is being answered is not waited for. Twice does nothing."""
        self._closed = True
        self._thread.join()
        self.server_close()

    def server_bind(self) -> None:
        """As HTTPServer's, which asks for the name of the machine: that may take seconds."""
        socketserver.TCPServer.server_bind(self)
        self.server_name, self.server_port = "localhost", self.server_address[1]

    def get_request(self) -> tuple[socket.socket, object]:
        """As that of the standard library, which asks for the next one at once if there is no file
        descriptor for this one, again and again.
        """
        try:
            return super().get_request()
        except OSError as error:
            self._failures.tell("taking a request", error)
            time.sleep(POLL)
            raise

    def handle_error(self, request: object, client_address: object) -> None:
        """Whoever asked may be gone before the answer: that is no error of the broker."""
        error = sys.exception()
        if isinstance(error, ConnectionError | TimeoutError) or error is None:
            logger.debug("%s", client_address, exc_info=True)  # noqa: LOG014 -- in a handler
        else:
            self._failures.tell("answering a request", error)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server_version = "minibroker"
    sys_version = ""
    disable_nagle_algorithm = True  # or an answer waits for the client's delayed ACK: 40 ms
    wbufsize = -1

    def _handle(self) -> None:
        endpoint = cast("Endpoint", self.server)
        try:
            self._guard(endpoint.server_port)
            answer = endpoint.answer(self.command, urlsplit(self.path).path, self._fields())
        except HttpError as error:
            self._send(error.status, {"error": str(error), **error.more})
        except Exception as error:
            logger.exception("%s %s: an error of the broker", self.command, self.path)
            self._send(500, {"error": f"an error of the broker, see its log: {error!r}"})
        else:
            self._send(200, answer)

    do_GET = do_POST = do_DELETE = _handle  # noqa: N815 -- the names that http.server calls

    def _guard(self, port: int) -> None:
        """Refuse what a page in a browser could send, and what may be meant for somebody else."""
        hosts = self.headers.get_all("Host", [])
        if len(hosts) != 1 or hosts[0].lower() not in [f"{name}:{port}" for name in OWN_NAMES]:
            self.close_connection = True
            raise HttpError(403, f"Host is {hosts}: localhost:{port} is wanted")
        if "Origin" in self.headers:
            self.close_connection = True
            raise HttpError(403, "this is for programs, and not for pages in a browser (Origin)")

    def _fields(self) -> dict[str, object]:
        content = self._content()
        query = parse_qsl(urlsplit(self.path).query, keep_blank_values=True)
        if content and self.command != "POST":
            raise HttpError(400, f"a {self.command} has no body: put it into the query")
        for name, count in Counter(name for name, _ in query).items():
            if count > 1:
                raise HttpError(400, f"{name!r} is in the query more than once")
            if name in content:
                raise HttpError(400, f"{name!r} is in the query and in the body")
        return {**dict(query), **content}

    def _content(self) -> dict[str, object]:
        """The body, read whatever comes of it: the next request begins behind it."""
        body = self._body()
        if self.command == "POST" and self.headers.get_content_type() != "application/json":
            raise HttpError(415, "Content-Type: application/json is wanted")
        try:
            content = json.loads(body or b"{}")
        except (ValueError, RecursionError) as error:
            raise HttpError(400, f"the body is no JSON: {error}") from None
        if content is None:  # what Go makes of an empty map
            return {}
        if not isinstance(content, dict):
            raise HttpError(400, "the body has to be an object: {...}")
        return cast("dict[str, object]", content)

    def _body(self) -> bytes:
        lengths = self.headers.get_all("Content-Length", ["0"])
        length = lengths[0].strip()
        if "Transfer-Encoding" in self.headers or len(lengths) > 1 or not _is_number(length):
            self.close_connection = True
            raise HttpError(411, "one Content-Length is wanted, and no Transfer-Encoding")
        if int(length) > MAX_BODY:
            self.close_connection = True
            raise HttpError(413, f"the body has {length} bytes; {MAX_BODY} are the most")
        return self.rfile.read(int(length))

    def _send(self, status: int, content: object) -> None:
        body = json.dumps(content, allow_nan=False).encode() + b"\n"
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
        """What http.server itself refuses, in JSON, too."""
        self.close_connection = True
        if code == HTTPStatus.NOT_IMPLEMENTED:
            code, message = 405, f"{self.command} is not known: GET, POST, DELETE are"
        self._send(code, {"error": message or HTTPStatus(code).phrase})

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 -- http.server's
        """Quietly: a test asks a lot."""
        logger.debug(format, *args)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 20
