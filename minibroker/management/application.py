"""The ASGI application: from a request to who answers it, and back.

The endpoints are in the modules of `RESOURCES`. Each is called in a thread, as it may wait for the
broker.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import unquote

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.middleware import Middleware
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Match, Mount, Route, WebSocketRoute

from ..errors import AMQPError, MiniBrokerError
from ..server.sockets import is_loopback
from .access import NOBODY, Login, log_in
from .asked import Asked, Refused, bad_request, not_found, refusal_of
from .node import Shown
from .pages_elsewhere import ensure_own_page, is_own_name
from .resource import with_status
from .routes import (
    cluster,
    connections,
    definitions,
    exchanges,
    messages,
    nodes,
    overview,
    parameters,
    queues,
    users,
    vhosts,
)
from .routes.event_stream import LiveAnswers
from .routes.kit_control import test_resources
from .routes.metrics import Metrics, beside_the_api
from .routes.mqtt_websocket import PATH, MQTTClient, subprotocol_of
from .routes.page_files import is_open, page_routes, reference

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from starlette.requests import HTTPConnection
    from starlette.routing import BaseRoute
    from starlette.types import ASGIApp, Receive, Scope, Send
    from starlette.websockets import WebSocket

    from ..broker.broker import Broker
    from .resource import Resource
    from .routes.kit_control import Control
    from .stats.rates import History

RESOURCES: Sequence[Sequence[Resource]] = (
    overview.RESOURCES,
    vhosts.RESOURCES,
    queues.RESOURCES,
    exchanges.RESOURCES,
    messages.RESOURCES,
    connections.RESOURCES,
    users.RESOURCES,
    parameters.RESOURCES,
    nodes.RESOURCES,
    cluster.RESOURCES,
    definitions.RESOURCES,
)
"""Everything that can be asked for. Of two paths that match, the first one counts."""
MOST_BYTES = 20_000_000
"""Of a body, as in RabbitMQ (since 3.12.7)."""
PREFIX = "/api"
READING = {"GET", "HEAD"}


def make(
    broker: Broker,
    origins: Collection[str],
    history: History,
    control: Control | None,
    is_closing: Callable[[], bool],
) -> Starlette:
    """The application of a broker. `is_closing` is whether answers that go on have to end."""
    shown = Shown(broker, history)
    tested = () if control is None else test_resources(control)
    resources = [*chain.from_iterable(RESOURCES), *tested]
    api = [Route(PREFIX + each.path, Endpoint(broker, shown, each, origins)) for each in resources]

    async def live(request: Request) -> Response:
        try:
            ensure_own_page(request.headers, origins)
            return await LiveAnswers(lambda inner: _get(api, inner), is_closing).answer(request)
        except Refused as refused:
            return _refusal(refused)

    async def mqtt(socket: WebSocket) -> None:
        try:
            ensure_own_page(socket.headers, origins)
            subprotocol = subprotocol_of(socket)
        except Refused as refused:
            await socket.send_denial_response(_refusal(refused))
            return
        await socket.accept(subprotocol)
        await MQTTClient(broker, socket, _is_from_here(socket)).serve()

    routes: list[BaseRoute] = [
        *page_routes(lambda: is_open(broker), control is not None),
        Route(PREFIX, reference(resources)),
        Route(f"{PREFIX}/live", live),
        WebSocketRoute(PATH, mqtt),
        *api,
    ]
    # Flower, whose `--broker_api` has no slash at its end, leaves the prefix out.
    without_prefix = [*queues.LISTS, *beside_the_api(Metrics(broker, shown))]
    routes += [Route(each.path, Endpoint(broker, shown, each, origins)) for each in without_prefix]
    middleware = [Middleware(AsSent), Middleware(GZipMiddleware)]
    app = Starlette(routes=routes, middleware=middleware, exception_handlers={404: _no_such_path})
    app.router.redirect_slashes = False
    return app


def below(prefix: str, app: Starlette) -> Starlette:
    """An application below a path, to which the root leads."""

    def lead(_: Request) -> Response:
        return RedirectResponse(f"{prefix}/")

    return Starlette(routes=[Route("/", lead), Mount(prefix, app)])


def _get(api: Sequence[Route], request: Request) -> Response:
    """Answer a GET, in this thread."""
    for route in api:
        match, found = route.matches(request.scope)
        if match is Match.FULL:
            return cast("Endpoint", route.endpoint).get(Request({**request.scope, **found}))
    return _refusal(not_found())


def _no_such_path(_: Request, __: Exception) -> Response:
    return _refusal(not_found())


class AsSent:
    """Lets routes see the path as it was sent: names may have a slash, which is `%2F` there."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """As of ASGI."""
        if scope["type"] == "http":
            path = scope.get("raw_path", b"").decode("latin-1").partition("?")[0] or scope["path"]
            # But the page itself is there alone: what it loads lies beside it.
            if path.endswith("/") and path != scope.get("root_path", "") + "/":
                path = path[:-1]
            scope = {**scope, "path": path}
        await self._app(scope, receive, send)


class Endpoint:
    """One resource, answering for one broker."""

    def __init__(
        self, broker: Broker, shown: Shown, resource: Resource, origins: Collection[str]
    ) -> None:
        self._broker = broker
        self._shown = shown
        self._resource = resource
        self._origins = origins

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """As of ASGI."""
        request = Request(scope, receive)
        try:
            response = await self._answer(request)
        except Refused as refused:
            response = _refusal(refused)
        except Exception as error:  # noqa: BLE001 -- it is told
            self._broker.host.failed(f"answering {request.method} {self._resource.path}", error)
            reason = "an error of the broker, see its log"
            response = _refusal(Refused(500, "internal_error", reason))
        if request.method == "HEAD":
            response.body = b""  # its length stays in the header
        await response(scope, receive, send)

    async def _answer(self, request: Request) -> Response:
        resource, method = self._resource, request.method
        allowed = {"OPTIONS": None, **resource.methods}
        if "GET" in allowed:
            allowed["HEAD"] = allowed["GET"]
        if method not in allowed:
            return _refusal(
                Refused(405, "method_not_allowed", f"{resource.path} does not take {method}"),
                {"allow": ", ".join(sorted(allowed))},
            )
        ensure_own_page(request.headers, self._origins)
        answer = allowed[method]
        if answer is None:
            return Response(headers={"allow": ", ".join(sorted(allowed))})
        content = await _content(request)
        return await run_in_threadpool(self._ask, request, content, answer)

    def get(self, request: Request) -> Response:
        """Answer a GET, in this thread."""
        answer = self._resource.methods.get("GET")
        try:
            return _refusal(not_found()) if answer is None else self._ask(request, b"", answer)
        except Refused as refused:
            return _refusal(refused)

    def _ask(self, request: Request, content: bytes, answer: Any) -> Response:
        headers = request.headers
        needs = self._resource.needs
        login = NOBODY if needs is None else login_of(request, self._broker)
        if needs is not None:
            login.ensure(needs)
        names = {name: unquote(value) for name, value in request.path_params.items()}
        asked = Asked(
            self._broker,
            self._shown,
            login,
            names,
            request.query_params,
            headers,
            content,
            _is_from_here(request),
        )
        try:
            return as_response(answer(asked))
        except AMQPError as error:
            raise refusal_of(error) from None
        except KeyError as error:
            if request.method in READING:
                raise
            raise bad_request(str(error.args[0])) from None  # it is gone since it was looked for
        except (MiniBrokerError, TypeError, ValueError) as error:
            if request.method in READING:
                raise  # nothing was said that could be wrong
            raise bad_request(str(error)) from None


def login_of(request: Request, broker: Broker) -> Login:
    """Who sends a request. Raises Refused."""
    return log_in(broker, request.headers.get("authorization"), _is_from_here(request))


def _is_from_here(request: HTTPConnection) -> bool:
    return is_loopback(request.client) and is_own_name(request.headers.get("host"))


async def _content(request: Request) -> bytes:
    """The body. Raises Refused for one above the limit, without reading all of it."""
    parts: list[bytes] = []
    size = 0
    async for part in request.stream():
        size += len(part)
        if size > MOST_BYTES:
            raise bad_request(f"the body is longer than {MOST_BYTES} bytes")
        parts.append(part)
    return b"".join(parts)


def as_response(found: object) -> Response:
    """What an endpoint gave: a response as it is, None for "done", anything else as JSON."""
    if isinstance(found, Response):
        return found
    if found is None:
        return Response(status_code=204)
    return with_status(200, found)


def _refusal(refused: Refused, headers: dict[str, str] | None = None) -> Response:
    if refused.status == 401:
        headers = {"www-authenticate": 'Basic realm="RabbitMQ Management"', **(headers or {})}
    if not refused.error:
        return Response(status_code=refused.status, headers=headers)
    response = with_status(refused.status, {"error": refused.error, "reason": refused.reason})
    response.headers.update(headers or {})
    return response
