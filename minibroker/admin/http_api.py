"""Requests to RabbitMQ's HTTP API, and their errors.

The downloadable `rabbitmqadmin` includes this module, so it must run on Python 3.6 with only the
standard library.
"""

from __future__ import annotations

import base64
import json
import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import quote, urlencode

from .interruption import finalize_quietly

VHOST_SCOPED = {
    "exchanges": "exchange",
    "permissions": "permission",
    "policies": "policy",
    "queues": "queue",
}
"""Resources that are addressed by virtual host and name, with the singular of each."""
LOGIN_FAILURE_REASONS = {"", "not authorized", "login failed"}
"""The `reason` values with which brokers report wrong credentials."""
TIMEOUT = 30.0
"""Seconds to wait for a response to begin. Requests that move messages use no timeout."""


class RequestRejected(Exception):
    """The broker rejected a request. The message gives the reason."""


class NotFound(RequestRejected):
    """The object does not exist, or the broker does not support the request."""


class Unreachable(Exception):
    """The HTTP API did not respond, the login failed, or the data directory cannot be opened."""


class HttpApi:
    """A client that uses a new connection for each request. A subclass chooses the server."""

    _failures: tuple[type[Exception], ...] = (HTTPException, OSError)
    """The exceptions that mean that the API is unreachable."""

    def __init__(self) -> None:
        self.address = ""
        """The host and port, or the data directory, for error messages."""
        self.user = self._prefix = ""
        self._login: dict[str, str] = {}
        self._connect: Callable[..., HTTPConnection]

    def _use_login(self, user: str, password: str) -> None:
        credentials = base64.b64encode(f"{user}:{password}".encode()).decode()
        self.user, self._login = user, {"Authorization": f"Basic {credentials}"}

    def _use_address(
        self, connect: Callable[..., HTTPConnection], host: str, port: int, prefix: str
    ) -> None:
        self._prefix = quote(re.sub(r"/api$", "", prefix.rstrip("/")), safe="/")
        self._connect = partial(connect, host, port)
        self.address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    def get(self, *names: str, **query: str) -> Any:
        """Send a GET request and return the decoded JSON. Raises the same errors as `request`."""
        return self.request("GET", *names, query=query)

    def request(
        self,
        method: str,
        *names: str,
        body: Mapping[str, Any] | None = None,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = TIMEOUT,
    ) -> Any:
        """Send a request and return the decoded JSON, or `None` for an empty response.

        `names` are the path segments below `/api`.

        Raises:
            RequestRejected: The broker rejected the request.
            NotFound: The object or the path does not exist.
            Unreachable: The API did not respond, or the login failed.
            ValueError: A name is empty. The path would then address a different resource.
        """
        if "" in names:
            raise ValueError("a name must not be empty")
        path = api_path(names)
        if query:
            path += f"?{urlencode(query)}"
        sent = dict(headers or {})
        content = None
        if body is not None:
            content = json.dumps(body).encode()
            sent["Content-Type"] = "application/json"
        status, _, response_body = self.send(method, path, content, sent, timeout)
        return self._parse_response(names, status, response_body)

    def upload(self, *names: str, content: bytes, query: Mapping[str, str]) -> Any:
        """POST a JSON file unchanged. Returns and raises as `request` does."""
        path = f"{api_path(names)}?{urlencode(query)}"
        status, _, body = self.send("POST", path, content, {"Content-Type": "application/json"})
        return self._parse_response(names, status, body)

    def send(
        self,
        method: str,
        path: str,
        content: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = TIMEOUT,
    ) -> tuple[int, str, bytes]:
        """Send a raw request and return its status, content type and body, whatever the status.

        `path` must be percent-encoded and start with `/api`. Raises `Unreachable`.
        """
        sent = {**(headers or {}), **self._login}
        try:
            with closing(self._connect_for(method, path, timeout)) as connection:
                connection.request(method, self._prefix + path, content, sent)
                answer = connection.getresponse()
                return answer.status, answer.getheader("Content-Type", ""), answer.read()
        except self._failures as error:
            raise Unreachable(self._describe_failure(error)) from None
        except KeyboardInterrupt as interrupt:
            finalize_quietly(interrupt)
            raise

    def _connect_for(self, method: str, path: str, timeout: float | None) -> HTTPConnection:
        return self._connect(timeout=timeout)

    def _describe_failure(self, error: Exception) -> str:
        if isinstance(error, ssl.SSLError):
            return f"TLS connection to {self.address} failed: {error.reason or error}"
        if isinstance(error, HTTPException):
            return (
                f"{self.address} is not an HTTP server; the HTTP API has its own port, "
                "usually 15672"
            )
        return f"cannot reach {self.address}: {getattr(error, 'strerror', None) or error}"

    def _parse_response(self, names: tuple[str, ...], status: int, response_body: bytes) -> Any:
        try:
            found = json.loads(response_body) if response_body.strip() else None
        except ValueError:
            found = None
            if status < 400:
                raise Unreachable(
                    f"{self.address} responded, but is not a broker's HTTP API"
                ) from None
        if status < 400:
            return found
        reason = found.get("reason", "") if isinstance(found, dict) else ""
        message = reason if isinstance(reason, str) else json.dumps(reason)
        # RabbitMQ also responds with 401 to a missing permission. Only the text differs.
        if status == 401 and message.lower().replace("_", " ") in LOGIN_FAILURE_REASONS:
            raise Unreachable(
                f"{self.address} rejected the login of user {self.user!r}; check the user name and "
                "password, which --url or MINIBROKER_URL can set"
            )
        # An AMQP reply text names the missing object. RabbitMQ gives it no code of its own.
        if status == 404 and message.startswith("no "):
            raise NotFound(f"there is {message}")
        # RabbitMQ responds with 405 to a request that it does not support.
        if status in {404, 405}:
            raise NotFound(f"there is no {_describe_path(names)}")
        raise RequestRejected(message or f"{self.address} responded with HTTP status {status}")


def api_path(names: tuple[str, ...]) -> str:
    """Return the percent-encoded path of the segments below `/api`."""
    return "/".join(["/api", *(quote(name, safe="") for name in names)])


def _describe_path(path: tuple[str, ...]) -> str:
    """Describe the object that a path addresses, for an error message."""
    if len(path) >= 3 and path[0] in VHOST_SCOPED:
        return f"{VHOST_SCOPED[path[0]]} {path[2]!r} in virtual host {path[1]!r}"
    if len(path) >= 2:
        kind = (
            "virtual host"
            if path[0] in {*VHOST_SCOPED, "bindings", "definitions", "history", "vhosts"}
            else re.sub(r"s$", "", path[0])
        )
        return f"{kind} {path[1]!r}"
    return "such resource"
