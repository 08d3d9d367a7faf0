"""A service for the HTTP authentication backend, on loopback."""

from __future__ import annotations

import contextlib
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl

CHECKS = ("user", "vhost", "resource", "topic")


class Request(NamedTuple):
    """One request: its check, such as "user", and its encoded parameters."""

    check: str
    query: str
    method: str
    content_type: str | None

    @property
    def fields(self):
        """The decoded parameters."""
        return dict(parse_qsl(self.query, keep_blank_values=True, errors="surrogateescape"))


class AuthService(ThreadingHTTPServer):
    """Records each request, and responds with the result of `answer(request)`.

    A `str` is the body of a 200 response, and `bytes` are the entire response.
    """

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.paths = {f"{check}_path": f"{self.url}/{check}" for check in CHECKS}
        self.requests = []
        self.answer = lambda _: "allow"
        threading.Thread(target=self.serve_forever, args=(0.005,), daemon=True).start()

    @property
    def conf(self):
        """The lines of `rabbitmq.conf` that name this service."""
        return "".join(f"auth_http.{key} = {url}\n" for key, url in self.paths.items())

    def take(self):
        """Return and forget the requests so far, each as `check?query`."""
        taken, self.requests = self.requests, []
        return [f"{each.check}?{each.query}" for each in taken]

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, query = self.path.partition("?")
        if self.command == "POST":
            query = self.rfile.read(int(self.headers["content-length"])).decode()
        request = Request(path[1:], query, self.command, self.headers["content-type"])
        self.server.requests.append(request)
        answer = self.server.answer(request)
        with contextlib.suppress(OSError):
            self.wfile.write(response(answer) if isinstance(answer, str) else answer)

    do_POST = do_GET  # noqa: N815 -- the base class's name


def response(body, status=200, headers=""):
    """Return an encoded HTTP response."""
    head = f"HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {len(body.encode())}\r\n"
    return f"{head}{headers}\r\n{body}".encode()
