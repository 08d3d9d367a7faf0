"""The page in front of another broker's HTTP API, a RabbitMQ's or ours: it is passed on."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, TypeAlias

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ..server.sockets import is_loopback
from .asked import Refused
from .pages_elsewhere import ensure_own_page, is_own_name
from .routes.page_files import page_routes

if TYPE_CHECKING:
    from starlette.requests import Request

Send: TypeAlias = Callable[[str, str, bytes, Mapping[str, str]], tuple[int, str, bytes]]
"""Called with method, path, body and headers: gives status, content type and body."""
METHODS = ["GET", "POST", "PUT", "DELETE"]


def make(send: Send, unreachable: type[Exception]) -> Starlette:
    """The page for an API that `send` asks, and where it logs in. It raises `unreachable`."""

    def passed_on(request: Request, content: bytes) -> Response:
        path = request.scope["raw_path"].decode("latin-1").partition("?")[0]
        query = request.scope["query_string"].decode("latin-1")
        kind = {"Content-Type": request.headers.get("content-type", "application/json")}
        try:
            target = f"{path}?{query}" if query else path
            status, said, body = send(request.method, target, content, kind)
        except unreachable as error:
            return _failed(502, str(error))
        return Response(body, status, {"cache-control": "no-store"}, said or None)

    async def api(request: Request) -> Response:
        try:
            ensure_own_page(request.headers, ())
            if not (is_loopback(request.client) and is_own_name(request.headers.get("host"))):
                raise Refused(403, "forbidden", "this page is for who sits at its machine")
        except Refused as refused:
            return _failed(refused.status, refused.reason)
        return await run_in_threadpool(passed_on, request, await request.body())

    def stream(_: Request) -> Response:
        return Response(status_code=404)  # the page looks again and again instead

    api_routes = [Route("/api/live", stream), Route("/api/{path:path}", api, methods=METHODS)]
    return Starlette(routes=[*page_routes(lambda: True), *api_routes])


def _failed(status: int, reason: str) -> Response:
    return JSONResponse({"error": "not_passed_on", "reason": reason}, status)
