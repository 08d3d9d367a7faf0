"""The ASGI application: routes a request, authenticates the user and sends the response.

Handlers run in a worker thread, because they may block on the broker.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import cast
from urllib.parse import unquote

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.middleware import Middleware
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Match, Mount, Route, WebSocketRoute
from starlette.types import ASGIApp, Receive, Scope, Send
from starlette.websockets import WebSocket, WebSocketDisconnect

from ..server.protocols import WEB_MQTT
from .cors import AllowedOrigins, with_cors_headers
from .dispatch import RESOURCES, error_response, method_not_allowed, report_bug, run_handler
from .errors import ApiError, not_found
from .http_connections import mark_logged_in
from .login import Login, bars_guest, credentials, ensure_allowed_origin, is_local_request, log_in
from .node import Node
from .permissions import ADMINISTRATOR
from .request import ApiRequest, ApiResponse, Resource, by_path, path_pattern
from .request_body import MAX_ANONYMOUS_BODY, BodyReader, has_body, read_body
from .routes import metrics, queues
from .routes.event_stream import event_stream
from .routes.ui_files import allows_auto_login, reference, ui_routes
from .routes.websockets import ClientWebSocket, subprotocol_of, wrong_path_route

COMPRESSION_LEVEL = 1
"""The fastest gzip level, because responses are compressed in the event loop."""

type Control = Callable[[str, str, dict[str, object]], object]
"""Handles a test kit control request, given its method, path and fields. Raises `ApiError`."""


def make(
    node: Node, origins: Collection[str], control: Control | None, is_closing: Callable[[], bool]
) -> Starlette:
    """Build the ASGI application for a broker.

    `is_closing` returns true when the server is shutting down and streaming responses must end.
    """
    node.broker._import_features()
    allowed, bodies = AllowedOrigins(origins, node.settings), BodyReader()
    endpoint = partial(Endpoint, node, allowed, bodies)
    controls = [] if control is None else _test_control_resources(control)
    api = _routes("/api", RESOURCES, endpoint)
    api += _routes("/api", controls, partial(Endpoint, node, allowed.trusted, bodies))
    # Flower omits `/api` from its list requests if `--broker_api` has no trailing slash.
    root_resources = [*queues.LISTS, *metrics.resources(node)]

    async def live(request: Request) -> Response:
        ensure_allowed_origin(request.headers, allowed.trusted)  # it can read the test controls
        if request.method == "OPTIONS":
            return Response(headers={"allow": "GET, HEAD, OPTIONS"})
        return await event_stream(request, partial(_get, api), is_closing)

    async def mqtt(socket: WebSocket) -> None:
        try:
            if not node.settings.web_mqtt:
                raise ApiError(404, "not_found", "MQTT over WebSocket is disabled")
            ensure_allowed_origin(socket.headers, allowed.trusted)
            subprotocol = subprotocol_of(socket, WEB_MQTT)
        except ApiError as refused:
            await socket.send_denial_response(_error_response(refused))
            return
        with suppress(WebSocketDisconnect, OSError):  # the client left during the handshake
            await socket.accept(subprotocol)
            await ClientWebSocket(node.broker, node.settings, WEB_MQTT, socket).serve()

    routes: list[BaseRoute] = [
        *ui_routes(lambda: allows_auto_login(node), control is not None),
        reference([*RESOURCES, *controls]),
        Route("/api/live", live, methods=["GET", "OPTIONS"]),
        WebSocketRoute("/ws", mqtt),
        *api,
        *_routes("", root_resources, endpoint),
        wrong_path_route(WEB_MQTT, "/ws"),
    ]
    app = Starlette(
        routes=routes,
        middleware=[
            Middleware(with_cors_headers, allowed=allowed),
            Middleware(_with_raw_path),
            Middleware(GZipMiddleware, compresslevel=COMPRESSION_LEVEL),
        ],
        exception_handlers={
            404: lambda *_: _error_response(not_found()),
            ApiError: lambda _, refused: _error_response(cast("ApiError", refused)),
        },
    )
    app.router.redirect_slashes = False
    return app


def _routes(
    prefix: str, rows: Iterable[Resource], endpoint: Callable[..., Endpoint]
) -> list[Route]:
    routes = [Route(prefix + path, endpoint(path, each)) for path, each in by_path(rows).items()]
    for route in routes:
        route.path_regex = path_pattern(route.path)  # Starlette's rejects empty segments
    return routes


def _test_control_resources(control: Control) -> list[Resource]:
    """Return the `/api/test` resources, which forward clock and fault requests to the test kit."""

    def pass_on(method: str, request: ApiRequest) -> object:
        path = "/".join(["", *request.names.values()])
        return control(method, path, {**request.query, **request.body.fields})

    methods = {method: partial(pass_on, method) for method in ("GET", "POST", "DELETE")}
    paths = "/test/{part}", "/test/{part}/{more}"
    return [Resource(path, methods, ADMINISTRATOR) for path in paths]


def mount_under(prefix: str, app: Starlette) -> Starlette:
    """Mount an application under a path prefix, and redirect `/` to it."""
    root = Route("/", lambda _: RedirectResponse(f"{prefix}/"))
    return Starlette(routes=[root, Mount(prefix, app), wrong_path_route(WEB_MQTT, f"{prefix}/ws")])


def _get(api: Sequence[Route], request: Request) -> Response:
    """Handle a GET request synchronously, in the calling thread."""
    for route in api:
        match, found = route.matches(request.scope)
        if match is Match.FULL:
            endpoint = cast("Endpoint", route.endpoint)
            if "GET" not in endpoint.rows:
                break
            try:
                return endpoint.call("GET", Request({**request.scope, **found}), b"")
            except Exception as error:  # noqa: BLE001 -- converted or reported
                return endpoint.response_to(error, "GET")
    return _error_response(not_found())


def _with_raw_path(app: ASGIApp) -> ASGIApp:
    """Wrap an application so that routes match the raw path: a name may contain `/`, as `%2F`."""

    async def wrapped(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            path = scope.get("raw_path", b"").decode("latin-1").partition("?")[0] or scope["path"]
            # Only the web UI's root keeps its trailing slash, because its asset URLs are relative.
            if path != scope.get("root_path", "") + "/":
                path = path.removesuffix("/")
            scope = {**scope, "path": path}
        await app(scope, receive, send)

    return wrapped


@dataclass
class Endpoint:
    """The ASGI application for one path of one broker."""

    node: Node
    origins: Container[str]
    bodies: BodyReader
    path: str
    rows: Mapping[str, Resource]
    """The path's rows, by method."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request, converting any exception to an error response."""
        request = Request(scope, receive)
        try:
            response = await self._answer(request)
        except Exception as error:  # noqa: BLE001 -- converted or reported
            response = self.response_to(error, request.method)
        if request.method == "HEAD":
            response.body = b""  # Content-Length keeps the size of the GET response
        await response(scope, receive, send)

    def response_to(self, error: Exception, method: str) -> Response:
        """Return the response for an exception. Any other than `ApiError` is reported as a bug."""
        if not isinstance(error, ApiError):
            error = report_bug(self.node, f"{method} {self.path}", error)
        return _error_response(error)

    async def _answer(self, request: Request) -> Response:
        methods = {"OPTIONS", *self.rows, *(["HEAD"] if "GET" in self.rows else ())}
        allow = {"allow": ", ".join(sorted(methods))}
        if request.method not in methods:
            response = _error_response(method_not_allowed(self.path, request.method))
            response.headers.update(allow)
            return response
        ensure_allowed_origin(request.headers, self.origins)
        if request.method == "OPTIONS":
            return Response(headers=allow)
        return await self._run("GET" if request.method == "HEAD" else request.method, request)

    async def _run(self, method: str, request: Request) -> Response:
        """Run a handler. A body is read only after the login, except for the login form."""
        is_read = method == "GET"
        if self.rows[method].permission.tag is None:
            timeout = self.node.settings.handshake_timeout
            content = b"" if is_read else await read_body(request, MAX_ANONYMOUS_BODY, timeout)
            return await run_in_threadpool(self.call, method, request, content)
        if is_read and not has_body(request.headers):  # saves a second switch of threads
            response = await run_in_threadpool(self.call, method, request, b"")
            mark_logged_in(request.scope)
            return response
        login = await run_in_threadpool(self._log_in, method, request)
        mark_logged_in(request.scope)
        async with self.bodies.reading(request) as content:
            return await run_in_threadpool(self.call, method, request, content, login)

    def _log_in(self, method: str, request: Request) -> Login:
        tag = self.rows[method].permission.tag
        if tag is None:
            return Login()
        name, password = credentials(request.headers.get("authorization"))
        node, vhost = self.node, request.path_params.get("vhost")
        login = log_in(
            node.broker, name, password, is_local_request(request), node.auth_backends,
            request.client.host if request.client else "", vhost and unquote(vhost),
            bars_guest(request, node.broker.users, self.origins),
        )  # fmt: skip
        login.ensure(tag)  # before the body is read
        return login

    def call(
        self, method: str, request: Request, content: bytes, login: Login | None = None
    ) -> Response:
        """Run a handler in the calling thread, after authenticating unless `login` is given.

        Raises `ApiError`.
        """
        headers, from_here = request.headers, is_local_request(request)
        login = login or self._log_in(method, request)
        names = {name: unquote(value) for name, value in request.path_params.items()}
        query = request.scope["query_string"].decode("latin-1")
        asked = ApiRequest(
            self.node, self.rows[method], login, names, query, headers, content, from_here,
            bars_guest(request, self.node.broker.users, self.origins),
        )  # fmt: skip
        return _to_starlette(run_handler(method, asked))


def _error_response(refused: ApiError) -> Response:
    return _to_starlette(error_response(refused))


def _to_starlette(response: ApiResponse) -> Response:
    return Response(response.body, response.status, response.headers, response.media_type)
