"""Creates and deletes RabbitMQ virtual hosts through the management API, the fastest method.

The benchmarked test suite imports this module in its own process.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from itertools import count

__all__ = ["VirtualHosts"]

GUEST = base64.b64encode(b"guest:guest").decode()


class VirtualHosts:
    """A keep-alive API client. The creator of a virtual host has full permissions in it."""

    def __init__(self, api: int, amqp: int) -> None:
        """Connect to RabbitMQ, given its management API port and its AMQP port."""
        self._connection = HTTPConnection("127.0.0.1", api)
        self._amqp = amqp
        self._numbers = count(1)

    @contextmanager
    def fresh(self) -> Iterator[str]:
        """Create a virtual host, yield its URL, and delete it. Raises `RuntimeError` on failure."""
        name = f"test-{next(self._numbers)}"
        self._request("PUT", name)
        yield f"amqp://guest:guest@127.0.0.1:{self._amqp}/{name}"
        self._request("DELETE", name)

    def _request(self, method: str, name: str) -> None:
        headers = {"Authorization": f"Basic {GUEST}"}
        self._connection.request(method, f"/api/vhosts/{name}", headers=headers)
        answer = self._connection.getresponse()
        body = answer.read()
        if answer.status not in {201, 204}:
            raise RuntimeError(f"{method} of virtual host {name!r}: {answer.status} {body!r}")

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        self._connection.close()
