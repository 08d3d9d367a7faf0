"""A plain JSON-over-HTTP client for the control API, as any language would have."""

from __future__ import annotations

import http.client
import json
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import urlencode, urlsplit

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["ControlClient"]


class ControlClient:
    """One HTTP connection to the control API. As a context manager, it closes on exit."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        assert parts.hostname is not None
        self.connection = http.client.HTTPConnection(parts.hostname, parts.port, timeout=20)

    def raw(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[int, Any]:
        """Send a request exactly as given, and return the status and the decoded JSON."""
        self.connection.request(method, path, body, dict(headers or {}))
        answer = self.connection.getresponse()
        assert answer.getheader("Content-Type") == "application/json"
        return answer.status, json.loads(answer.read())

    def call(self, method: str, path: str, **fields: object) -> tuple[int, Any]:
        """Send fields in a POST body or a query string, and return the status and the JSON."""
        if method == "POST":
            body = json.dumps(fields).encode()
            return self.raw(method, path, body, {"Content-Type": "application/json"})
        return self.raw(method, f"{path}?{urlencode(fields)}" if fields else path)

    def get(self, path: str, **fields: object) -> Any:
        """Send a GET request, assert status 200, and return the decoded JSON."""
        return self.expect_ok("GET", path, **fields)

    def post(self, path: str, **fields: object) -> Any:
        """Send a POST request, assert status 200, and return the decoded JSON."""
        return self.expect_ok("POST", path, **fields)

    def expect_ok(self, method: str, path: str, **fields: object) -> Any:
        """Send a request, assert status 200, and return the decoded JSON."""
        status, answer = self.call(method, path, **fields)
        assert status == 200, (status, answer)
        return answer

    def expect_error(self, method: str, path: str, status: int, **fields: object) -> str:
        """Send a request, assert that it fails with `status`, and return the error message."""
        got, answer = self.call(method, path, **fields)
        assert got == status, (got, answer)
        message = answer["error"]
        assert isinstance(message, str)
        return message

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.connection.close()
