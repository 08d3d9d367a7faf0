"""Serves the web UI for a remote broker or a data directory, as a proxy for its HTTP API."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from secrets import compare_digest

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope
from starlette.types import Send as SendMessage

from ..common.json_size import parse_json
from .definitions import read_definitions
from .definitions.credentials import check_password_hashes
from .errors import ApiError, bad_request
from .from_json import JsonObject
from .http_connections import mark_logged_in
from .login import ensure_allowed_origin, is_local_request
from .message_rows import RowFormat
from .request import MAX_VALUES
from .request_body import BodyReader
from .routes.ui_files import ui_routes
from .to_json import encode_json

type Send = Callable[[str, str, bytes, Mapping[str, str]], tuple[int, str, bytes]]
"""Sends a request (method, path, body, headers) and returns its status, content type and body."""
GET_PATH = re.compile(r"/api/queues/[^/]+/[^/]+/get")


def make(send: Send, unreachable: type[Exception]) -> Starlette:
    """Build the proxy application.

    `send` forwards and authenticates each API request, and raises `unreachable` if it gets no
    response.
    """
    bodies = BodyReader()

    async def pass_on(request: Request) -> Response:
        path = request.scope["raw_path"].decode("latin-1").partition("?")[0]
        if query := request.scope["query_string"].decode("latin-1"):
            path += f"?{query}"
        headers = {"Content-Type": request.headers.get("content-type", "application/json")}
        try:
            ensure_allowed_origin(request.headers, ())
            if not is_local_request(request):
                return _failed(
                    403, "this web UI is accessible only from the machine that it runs on"
                )
            mark_logged_in(request.scope)  # every local client acts with the proxy's login
            is_get = request.method == "POST" and GET_PATH.fullmatch(path)
            forward = partial(_get_decoded, send) if is_get else send
            async with bodies.reading(request) as content:
                if request.method == "POST" and request.url.path.endswith("/api/definitions"):
                    await run_in_threadpool(_check_import, content)
                status, kind, body = await run_in_threadpool(
                    forward, request.method, path, content, headers
                )
        except ApiError as refused:
            return _failed(refused.status, refused.reason)
        except unreachable as error:
            return _failed(502, str(error))
        return Response(body, status, {"cache-control": "no-store"}, kind or None)

    # The web UI falls back to polling.
    no_stream = Route("/api/live", lambda _: Response(status_code=404))
    api = Route("/api/{path:path}", pass_on, methods=["GET", "POST", "PUT", "DELETE"])
    return Starlette(routes=[*ui_routes(lambda: True, is_proxy=True), no_stream, api])


def _check_import(content: bytes) -> None:
    """Reject definitions with which RabbitMQ would erase a password."""
    try:
        check_password_hashes(read_definitions(content))
    except ValueError as error:
        raise bad_request(str(error)) from None


def _get_decoded(
    send: Send, method: str, path: str, content: bytes, headers: Mapping[str, str]
) -> tuple[int, str, bytes]:
    """Forward a `get` request, and add the fields of `decode`, which RabbitMQ lacks."""
    try:
        fields = parse_json(content, MAX_VALUES)
    except ValueError:
        fields = None
    if not isinstance(fields, dict) or fields.get("decode") is None:
        return send(method, path, content, headers)
    try:
        shown = RowFormat.from_fields(JsonObject(fields))
        upstream = shown.request_without_decoding(fields)
    except ValueError as error:
        raise bad_request(str(error)) from None
    status, kind, body = send(method, path, encode_json(upstream), headers)
    if status == 200:
        body = encode_json([shown.completed(row) for row in json.loads(body)])
    return status, kind, body


def behind_token(token: str, app: ASGIApp) -> ASGIApp:
    """Serve an application only under the secret path `/token/`, because any local user can
    connect to a loopback port.

    A cookie would not do: browsers send it to all ports of a host.
    """
    prefix = f"/{token}"

    async def check(scope: Scope, receive: Receive, send: SendMessage) -> None:
        raw_path = scope["raw_path"]
        if compare_digest(raw_path[: len(prefix) + 1], f"{prefix}/".encode()):
            inner = {"path": scope["path"][len(prefix) :], "raw_path": raw_path[len(prefix) :]}
            await app({**scope, **inner}, receive, send)
        else:
            reason = "open the complete URL that `minibroker page` printed, including its token"
            await _failed(403, reason)(scope, receive, send)

    return check


def _failed(status: int, reason: str) -> Response:
    return JSONResponse({"error": "not_passed_on", "reason": reason}, status)
