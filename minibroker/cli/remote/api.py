"""A client for the HTTP API of a running MiniBroker or RabbitMQ, or of a data directory.

The commands work without any extras installed.
"""

from __future__ import annotations

import base64
import json
import os
import ssl
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlencode

from minibroker_client.settings.options import REMOTE, family_of

from ...common.file_urls import from_kombu_url
from ...common.urls import is_url, read_url
from ...errors import LogError, LogLocked
from .directory import DataDirectory

URL_VARIABLE = "MINIBROKER_URL"
"""The environment variable that holds the broker's URL."""
DEFAULT_URL = "http://guest:guest@localhost:15672"
URL_HELP = (
    "the broker's HTTP API, as http://user:password@host:15672, or a data directory, as file:///dir"
    " or minibroker+file:///dir"
)
BACKEND_COMMANDS = ("queues", "peek", "publish", "purge", "move", "requeue")
"""The commands that also accept the URL of a backend."""


def chosen_url(url: str | None) -> str:
    """Return the value of `--url`, or else the URL in the environment, or else the default."""
    return from_kombu_url((os.environ.get(URL_VARIABLE) or DEFAULT_URL) if url is None else url)


def is_backend_url(url: str) -> bool:
    """Return whether a URL is for Redis, SQS, MongoDB, Service Bus or NATS."""
    scheme, found, _ = url.strip().lower().partition("://")
    family = family_of(scheme.partition("+")[0])
    return bool(found) and family in {*REMOTE.split(), "socket", "unix"}  # Redis's Unix sockets


class RequestRejected(Exception):
    """The broker rejected a request. The message gives the reason."""


class NotFound(RequestRejected):
    """The object does not exist, or the broker does not support the request."""


class Unreachable(Exception):
    """The HTTP API did not respond, the login failed, or the data directory cannot be opened."""


PORTS = {"http": 15672, "https": 443}
"""The default port for each scheme. A TLS proxy in front of the API normally listens on 443."""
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


class Api:
    """The HTTP API at a given URL, or at the URL in `MINIBROKER_URL`."""

    missing_queue_text = (
        "queue {name!r} does not exist in vhost {vhost!r}, so the message was dropped. "
        "Create it with `minibroker declare queue`."
    )
    no_route_text = (
        "exchange {exchange!r} in vhost {vhost!r} has no route to a queue for routing key "
        "{name!r}, so the message was dropped. Check with `minibroker bindings`."
    )

    def __init__(self, url: str | None = None, *, initialize: bool = False) -> None:
        """Parse the URL. Raises `ValueError`, without any password in it, if the URL is invalid.

        A `file:` URL must name a data directory or, with `initialize`, an empty directory.
        """
        url = chosen_url(url)
        if is_backend_url(url):
            raise ValueError(
                "this command requires a broker or a data directory; the commands for a backend "
                f"are {', '.join(BACKEND_COMMANDS)}"
            )
        if not url.strip():  # probably an unset variable in a script
            raise ValueError("the URL is empty")
        self.directory: DataDirectory | None = None
        self.address = ""
        """The host and port, or the data directory, for error messages."""
        self.user = self._prefix = ""
        self._login: dict[str, str] = {}
        self._connect: Callable[..., HTTPConnection]
        if url.lstrip()[:5].lower() == "file:":
            self.directory = DataDirectory(url, initialize)
            self._connect, self.address = self.directory.connect, self.directory.path
        else:
            self._use_server(url.strip() if is_url(url) else f"http://{url.strip()}")

    def _use_server(self, url: str) -> None:
        parts = read_url(url)
        if parts.scheme not in PORTS:
            raise ValueError(
                f"{parts.scheme}:// is not an HTTP API URL; use one such as {DEFAULT_URL}, or "
                "file:///dir for a data directory"
            )
        self.user = parts.user or "guest"
        password = parts.password or ("guest" if parts.user is None else "")
        credentials = base64.b64encode(f"{self.user}:{password}".encode()).decode()
        self._login = {"Authorization": f"Basic {credentials}"}
        self._prefix = quote(parts.path.rstrip("/").removesuffix("/api"), safe="/")
        host, port = parts.host or "localhost", parts.port or PORTS[parts.scheme]
        kind = HTTPSConnection if parts.scheme == "https" else HTTPConnection
        self._connect = partial(kind, host, port)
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
        path = "/".join(["/api", *(quote(name, safe="") for name in names)])
        if query:
            path += f"?{urlencode(query)}"
        sent = dict(headers or {})
        content = None
        if body is not None:
            content = json.dumps(body).encode()
            sent["Content-Type"] = "application/json"
        status, _, response_body = self.send(method, path, content, sent, timeout)
        return self._parse_response(names, status, response_body)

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
            with closing(self._connect(timeout=timeout)) as connection:
                connection.request(method, self._prefix + path, content, sent)
                answer = connection.getresponse()
                return answer.status, answer.getheader("Content-Type", ""), answer.read()
        except LogLocked as error:
            raise Unreachable(str(error)) from None
        except LogError as error:
            raise Unreachable(f"cannot open {self.address}: {error}") from None
        except ssl.SSLError as error:
            raise Unreachable(
                f"TLS connection to {self.address} failed: {error.reason or error}"
            ) from None
        except HTTPException:
            if self.directory is not None:
                raise Unreachable(
                    f"the broker process of {self.address} exited before it responded"
                ) from None
            raise Unreachable(
                f"{self.address} is not an HTTP server; the HTTP API has its own port, "
                "usually 15672"
            ) from None
        except OSError as error:
            hint = self._installation_hint() if isinstance(error, ConnectionRefusedError) else ""
            raise Unreachable(
                f"cannot reach {self.address}: {error.strerror or error}{hint}"
            ) from None

    def _installation_hint(self) -> str:
        """Return a hint if a local `minibroker serve` would be running without its HTTP API."""
        # This import adds 0.1 s, so it is done only after an error.
        from ...management.hosted_app import ensure_installed  # noqa: PLC0415 -- see above

        try:
            if self.address.rpartition(":")[0] in {"localhost", "127.0.0.1", "[::1]"}:
                ensure_installed()
        except ImportError as error:
            return f"; in `minibroker serve`, {error}"
        return ""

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
                "password"
            )
        # An AMQP reply text names the missing object. RabbitMQ gives it no code of its own.
        if status == 404 and message.startswith("no "):
            raise NotFound(f"there is {message}")
        # RabbitMQ responds with 405 to a request that it does not support.
        if status in {404, 405}:
            raise NotFound(f"there is no {_describe_path(names)}")
        raise RequestRejected(message or f"{self.address} responded with HTTP status {status}")


def _describe_path(path: tuple[str, ...]) -> str:
    """Describe the object that a path addresses, for an error message."""
    if len(path) >= 3 and path[0] in VHOST_SCOPED:
        return f"{VHOST_SCOPED[path[0]]} {path[2]!r} in virtual host {path[1]!r}"
    if len(path) >= 2:
        kind = (
            "virtual host"
            if path[0] in {*VHOST_SCOPED, "bindings", "history", "vhosts"}
            else path[0].removesuffix("s")
        )
        return f"{kind} {path[1]!r}"
    return "such resource"
