"""An HTTP API client that sends requests exactly as a test specifies them."""

from __future__ import annotations

import base64
import http.client
import json
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit


@dataclass
class ApiResponse:
    """An HTTP response."""

    status: int
    headers: dict[str, str]
    """Header names are in lower case."""
    content: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.content)

    @property
    def reason(self) -> str:
        return self.json["reason"]


class ApiClient:
    """A client that sends requests to one server as one user."""

    def __init__(self, url: str, user: str | None = "guest", password: str = "guest") -> None:
        self.url = url
        self.headers: dict[str, str] = {}
        if user is not None:
            credentials = base64.b64encode(f"{user}:{password}".encode()).decode()
            self.headers["Authorization"] = f"Basic {credentials}"

    def __call__(self, method: str, path: str, body: object = None, **headers: str) -> ApiResponse:
        """Send a request to a path under `/api`. A body that is not str or bytes becomes JSON."""
        parts = urlsplit(self.url)
        connection = http.client.HTTPConnection(parts.hostname, parts.port, timeout=100)
        content = body if body is None or isinstance(body, str | bytes) else json.dumps(body)
        sent = {
            **self.headers,
            **{name.replace("_", "-"): text for name, text in headers.items()},
        }
        try:
            connection.request(method, f"{parts.path}/api{path}", content, sent)
            response = connection.getresponse()
            found = {name.lower(): value for name, value in response.getheaders()}
            return ApiResponse(response.status, found, response.read())
        finally:
            connection.close()

    def get(self, path: str) -> Any:
        """Send a GET request, assert status 200, and return the decoded JSON."""
        response = self("GET", path)
        assert response.status == 200, response
        return response.json
