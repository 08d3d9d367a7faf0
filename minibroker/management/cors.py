"""Adds the CORS headers with which a browser lets a page of an allowed origin read a response.

`login.ensure_allowed_origin` rejects the requests of other origins.

Source: RabbitMQ documentation, "Management Plugin", section "Cross-origin Resource Sharing (CORS)".
"""

from __future__ import annotations

from collections.abc import Collection

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ..server.settings import ServerSettings


class AllowedOrigins:
    """The other origins that may call the HTTP API. Supports `origin in allowed`."""

    def __init__(self, trusted: Collection[str], settings: ServerSettings) -> None:
        self.trusted = _normalized(trusted)
        """The origins that may also use the WebSocket, the event stream and the test controls."""
        self._configured = _normalized(settings.cors_origins)
        self.max_age = settings.cors_max_age

    def is_configured(self, origin: object) -> bool:
        """Return whether `cors_origins` allows an origin. Any page can make its origin `null`."""
        return origin != "null" and (origin in self._configured or "*" in self._configured)

    def __contains__(self, origin: object) -> bool:
        return origin in self.trusted or self.is_configured(origin)


def _normalized(origins: Collection[str]) -> frozenset[str]:
    """Return origins in the form in which browsers send them."""
    named = [origins] if isinstance(origins, str) else origins
    return frozenset(each.rstrip("/").lower() for each in named)


def with_cors_headers(app: ASGIApp, allowed: AllowedOrigins) -> ASGIApp:
    """Wrap an application whose responses to OPTIONS list a resource's methods in `Allow`."""

    async def wrapped(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                _add_headers(MutableHeaders(scope=message), scope, allowed)
            await send(message)

        origin = Headers(scope=scope).get("origin") if scope["type"] == "http" else None
        await app(scope, receive, send_with_headers if origin and origin in allowed else send)

    return wrapped


def _add_headers(response: MutableHeaders, scope: Scope, allowed: AllowedOrigins) -> None:
    request = Headers(scope=scope)
    response["access-control-allow-origin"] = request["origin"]
    if "origin" not in response.get("vary", ""):
        response.add_vary_header("origin")
    if allowed.is_configured(request["origin"]):
        response["access-control-allow-credentials"] = "true"
    if scope["method"] != "OPTIONS":
        return
    response["access-control-allow-methods"] = response.get("allow", "")
    if names := request.get("access-control-request-headers"):
        response["access-control-allow-headers"] = names
    if allowed.max_age is not None:
        response["access-control-max-age"] = str(allowed.max_age)
