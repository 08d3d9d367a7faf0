"""The ASGI application: routes a request, authenticates the user and sends the response.

Handlers run in a worker thread, because they may block on the broker.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeAlias, cast
from urllib.parse import unquote

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.middleware import Middleware
from starlette.middleware.cors import CORSMiddleware
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Match, Mount, Route, WebSocketRoute
from starlette.types import ASGIApp, Receive, Scope, Send
from starlette.websockets import WebSocket

from ..errors import AMQPError, MiniBrokerError
from .errors import ApiError, api_error_of, bad_request, not_found
from .login import Login, credentials, ensure_allowed_origin, is_local_request, log_in
from .node import Node
from .request import ApiRequest, Handler, Resource, json_response
from .routes import (
    cluster,
    connections,
    definitions,
    exchanges,
    health,
    messages,
    metrics,
    nodes,
    overview,
    parameters,
    policies,
    queues,
    users,
    vhosts,
)
from .routes.event_stream import event_stream
from .routes.mqtt_websocket import MQTTWebSocket, subprotocol_of
from .routes.ui_files import allows_auto_login, reference, ui_routes

MODULES = (
    overview, health, vhosts, queues, exchanges, messages, connections, users, policies,
    parameters, nodes, cluster, definitions,
)  # fmt: skip
"""The modules whose `RESOURCES` are served under `/api`. The first matching path wins."""
MAX_BODY = 20_000_000
"""The maximum size of a request body in bytes, as in RabbitMQ (since 3.12.7)."""
READ_METHODS = {"GET", "HEAD"}

Control: TypeAlias = Callable[[str, str, dict[str, object]], object]
"""Handles a test kit control request, given its method, path and fields. Raises `ApiError`."""


def make(
    node: Node, origins: Collection[str], control: Control | None, is_closing: Callable[[], bool]
) -> Starlette:
    """Build the ASGI application for a broker.

    `is_closing` returns true when the server is shutting down and streaming responses must end.
    """
    named = [origins] if isinstance(origins, str) else origins
    origins = [each.rstrip("/").lower() for each in named]  # normalized as browsers send them
    resources: list[Resource] = [each for module in MODULES for each in module.RESOURCES]
    if control is not None:
        resources += _test_control_resources(control)
    api = [Route(f"/api{each.path}", Endpoint(node, each, origins)) for each in resources]
    # Flower omits `/api` from its list requests if `--broker_api` has no trailing slash.
    root_resources = [*queues.LISTS, *metrics.resources(node)]

    async def live(request: Request) -> Response:
        ensure_allowed_origin(request.headers, origins)
        return await event_stream(request, partial(_get, api), is_closing)

    async def mqtt(socket: WebSocket) -> None:
        try:
            ensure_allowed_origin(socket.headers, origins)
            subprotocol = subprotocol_of(socket)
        except ApiError as refused:
            await socket.send_denial_response(_error_response(refused))
            return
        await socket.accept(subprotocol)
        await MQTTWebSocket(node.broker, socket).serve()

    routes: list[BaseRoute] = [
        *ui_routes(lambda: allows_auto_login(node.broker), control is not None),
        reference(resources),
        Route("/api/live", live),
        WebSocketRoute("/ws", mqtt),
        *api,
        *(Route(each.path, Endpoint(node, each, origins)) for each in root_resources),
    ]
    app = Starlette(
        routes=routes,
        middleware=[Middleware(_with_raw_path), Middleware(GZipMiddleware)],
        exception_handlers={
            404: lambda *_: _error_response(not_found()),
            ApiError: lambda _, refused: _error_response(cast("ApiError", refused)),
        },
    )
    if origins:
        app.add_middleware(
            CORSMiddleware, allow_origins=origins, allow_methods=["*"], allow_headers=["*"]
        )
    app.router.redirect_slashes = False
    return app


def _test_control_resources(control: Control) -> list[Resource]:
    """Return the `/api/test` resources, which forward clock and fault requests to the test kit."""

    def pass_on(method: str, request: ApiRequest) -> object:
        path = "/".join(["", *request.names.values()])
        return control(method, path, {**request.query, **request.body.fields})

    methods = {method: partial(pass_on, method) for method in ("GET", "POST", "DELETE")}
    paths = "/test/{part}", "/test/{part}/{more}"
    return [Resource(path, methods, "administrator") for path in paths]


def mount_under(prefix: str, app: Starlette) -> Starlette:
    """Mount an application under a path prefix, and redirect `/` to it."""
    root = Route("/", lambda _: RedirectResponse(f"{prefix}/"))
    return Starlette(routes=[root, Mount(prefix, app)])


def _get(api: Sequence[Route], request: Request) -> Response:
    """Handle a GET request synchronously, in the calling thread."""
    for route in api:
        match, found = route.matches(request.scope)
        if match is Match.FULL:
            endpoint = cast("Endpoint", route.endpoint)
            handler = endpoint.resource.methods.get("GET")
            if handler is None:
                break
            try:
                return endpoint.call(handler, Request({**request.scope, **found}), b"")
            except ApiError as refused:
                return _error_response(refused)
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
    """The ASGI application for one resource of one broker."""

    node: Node
    resource: Resource
    origins: Collection[str]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle a request, converting any exception to an error response."""
        request = Request(scope, receive)
        try:
            response = await self._answer(request)
        except ApiError as refused:
            response = _error_response(refused)
        except Exception as error:  # noqa: BLE001 -- reported below
            self.node.broker.model.on_error(
                f"handling {request.method} {self.resource.path}", error
            )
            reason = "internal error; see the broker's log"
            response = _error_response(ApiError(500, "internal_error", reason))
        if request.method == "HEAD":
            response.body = b""  # Content-Length keeps the size of the GET response
        await response(scope, receive, send)

    async def _answer(self, request: Request) -> Response:
        handlers = {"OPTIONS": None, **self.resource.methods}
        if "GET" in handlers:
            handlers["HEAD"] = handlers["GET"]
        allow = {"allow": ", ".join(sorted(handlers))}
        if request.method not in handlers:
            reason = f"{self.resource.path} does not support {request.method}"
            response = _error_response(ApiError(405, "method_not_allowed", reason))
            response.headers.update(allow)
            return response
        ensure_allowed_origin(request.headers, self.origins)
        handler = handlers[request.method]
        if handler is None:
            return Response(headers=allow)
        return await run_in_threadpool(self.call, handler, request, await _content(request))

    def call(self, handler: Handler, request: Request, content: bytes) -> Response:
        """Authenticate the user and run a handler in the calling thread. Raises `ApiError`."""
        headers, from_here, login = request.headers, is_local_request(request), Login()
        if self.resource.required_tag is not None:
            login = log_in(self.node.broker, *credentials(headers.get("authorization")), from_here)
            login.ensure(self.resource.required_tag)
        names = {name: unquote(value) for name, value in request.path_params.items()}
        if names.get("node", self.node.name) != self.node.name:
            raise not_found()
        query = request.query_params
        try:
            found = handler(ApiRequest(self.node, login, names, query, headers, content, from_here))
            if isinstance(found, Response):
                return found
            return Response(status_code=204) if found is None else json_response(200, found)
        except AMQPError as error:
            raise api_error_of(error) from None
        except (KeyError, MiniBrokerError, TypeError, ValueError) as error:
            if request.method in READ_METHODS:
                raise  # a read request has no input that could be at fault
            # A KeyError means that an object was deleted after its lookup. Its `str` adds quotes.
            raise bad_request(
                str(error.args[0] if isinstance(error, KeyError) else error)
            ) from None


async def _content(request: Request) -> bytes:
    """Read the request body. Raises `ApiError` as soon as it exceeds `MAX_BODY`."""
    content = bytearray()
    async for part in request.stream():
        content += part
        if len(content) > MAX_BODY:
            raise bad_request(f"the request body exceeds the limit of {MAX_BODY} bytes")
    return bytes(content)


def _error_response(refused: ApiError) -> Response:
    if refused.error:
        response = json_response(refused.status, {"error": refused.error, "reason": refused.reason})
    else:
        response = Response(status_code=refused.status)
    if refused.status == 401:
        response.headers["www-authenticate"] = 'Basic realm="RabbitMQ Management"'
    return response
