"""The HTTP API of a running broker, ours or a RabbitMQ: where it is, and what a request answers.

On the standard library alone, so that the command works without extras.
"""

from __future__ import annotations

import base64
import json
import os
import ssl
from collections.abc import Mapping
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlencode

from ...common.urls import is_url, read_url

VARIABLE = "MINIBROKER_URL"
"""The environment variable that says where the broker is."""
DEFAULT = "http://guest:guest@localhost:15672"


class Refused(Exception):
    """The broker does not do it; the text says why."""


class NotThere(Refused):
    """There is no such thing, or the broker does not know such a request."""


class Unreachable(Exception):
    """Nobody answers there who speaks the HTTP API, or not to this user."""


PORTS = {"http": 15672, "https": 443}
"""Without a port: who has TLS in front of the API has it where browsers look for it."""
IN_VHOSTS = {
    "exchanges": "exchange",
    "permissions": "permission",
    "policies": "policy",
    "queues": "queue",
}
"""What is found by the name of its virtual host and its own."""
WRONG_PASSWORD = {"", "not authorized", "login failed"}
"""The reasons that brokers give for it."""
TIMEOUT = 30.0
"""Seconds until an answer begins; moving messages may take any time."""


class Api:
    """The API behind a URL, or else behind that of the environment."""

    def __init__(self, url: str | None = None) -> None:
        """Raises ValueError for a URL that cannot be one, without what may be a password."""
        url = (os.environ.get(VARIABLE) or DEFAULT) if url is None else url
        if not url.strip():  # a variable of a script that is not set
            raise ValueError("the URL is empty")
        text = url.strip() if is_url(url) else f"http://{url.strip()}"
        parts = read_url(text)
        if parts.scheme not in PORTS:
            raise ValueError(
                f"{parts.scheme}:// is not the HTTP API of a broker: that is {DEFAULT}, say"
            )
        self.user = parts.user or "guest"
        password = parts.password or ("guest" if parts.user is None else "")
        self._login = "Basic " + base64.b64encode(f"{self.user}:{password}".encode()).decode()
        self._prefix = quote(parts.path.rstrip("/").removesuffix("/api"), safe="/")
        host, port = parts.host or "localhost", parts.port or PORTS[parts.scheme]
        kind = HTTPSConnection if parts.scheme == "https" else HTTPConnection
        self._connect = partial(kind, host, port)
        self.place = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        """Host and port, for messages."""

    def get(self, *names: str, **query: str) -> Any:
        """What is at a path. Raises as `ask`."""
        return self.ask("GET", *names, query=query)

    def ask(
        self,
        method: str,
        *names: str,
        body: Mapping[str, Any] | None = None,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = TIMEOUT,
    ) -> Any:
        """The answer to a request, None if it is empty; `names` are the parts of its path.

        Raises Refused, NotThere, Unreachable; ValueError for an empty name, as the path without it
        is about something else.
        """
        if "" in names:
            raise ValueError("a name is empty")
        path = "/".join(["/api", *(quote(name, safe="") for name in names)])
        if query:
            path += f"?{urlencode(query)}"
        sent = dict(headers or {})
        content = None
        if body is not None:
            content = json.dumps(body).encode()
            sent["Content-Type"] = "application/json"
        status, _, said = self.send(method, path, content, sent, timeout)
        return self._read(names, status, said)

    def send(
        self,
        method: str,
        path: str,
        content: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = TIMEOUT,
    ) -> tuple[int, str, bytes]:
        """Status, content type and body of an answer, whatever it is. Raises Unreachable.

        `path` is encoded, and begins with `/api`.
        """
        connection = self._connect(timeout=timeout)
        try:
            sent = {**(headers or {}), "Authorization": self._login}
            connection.request(method, self._prefix + path, content, sent)
            answer = connection.getresponse()
            return answer.status, answer.getheader("Content-Type", ""), answer.read()
        except ssl.SSLError as error:
            raise Unreachable(f"no TLS with {self.place}: {error.reason or error}") from None
        except HTTPException:
            raise Unreachable(
                f"{self.place} does not speak HTTP: the API has a port of its own, usually 15672"
            ) from None
        except OSError as error:
            raise Unreachable(f"no answer from {self.place}: {error.strerror or error}") from None
        finally:
            connection.close()

    def _read(self, names: tuple[str, ...], status: int, said: bytes) -> Any:
        try:
            found = json.loads(said) if said.strip() else None
        except ValueError:
            found = None
            if status < 400:
                raise Unreachable(f"{self.place} answers, but is no broker's API") from None
        if status < 400:
            return found
        reason = found.get("reason", "") if isinstance(found, dict) else ""
        words = reason if isinstance(reason, str) else json.dumps(reason)
        if status == 401 and words.lower().replace("_", " ") in WRONG_PASSWORD:
            raise Unreachable(f"{self.place} refuses the password of user {self.user!r}")
        if status == 404 and words.startswith("no "):  # the words of AMQP name what is missing
            raise NotThere(f"there is {words}")
        if status in {404, 405}:  # the latter of a RabbitMQ to a request that it does not know
            raise NotThere(f"there is no {_named(names)}")
        raise Refused(words or f"{self.place} answered with status {status}")


def _named(path: tuple[str, ...]) -> str:
    """What a path leads to, in words."""
    if len(path) >= 3 and path[0] in IN_VHOSTS:
        return f"{IN_VHOSTS[path[0]]} {path[2]!r} in virtual host {path[1]!r}"
    if len(path) >= 2:
        kind = (
            "virtual host"
            if path[0] in {*IN_VHOSTS, "bindings", "vhosts"}
            else path[0].removesuffix("s")
        )
        return f"{kind} {path[1]!r}"
    return "such thing"
