"""The page in front of another broker, a RabbitMQ or ours: requests to its API are passed on."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeAlias

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from .login import ensure_own_page, is_from_here
from .refusals import Refused
from .routes.page_files import page_routes

Send: TypeAlias = Callable[[str, str, bytes, Mapping[str, str]], tuple[int, str, bytes]]
"""Called with method, path, body and headers: gives status, content type and body."""


def make(send: Send, unreachable: type[Exception]) -> Starlette:
    """The page for the API that `send` asks and logs in to; `send` raises `unreachable`."""

    async def pass_on(request: Request) -> Response:
        path = request.scope["raw_path"].decode("latin-1").partition("?")[0]
        if query := request.scope["query_string"].decode("latin-1"):
            path += f"?{query}"
        headers = {"Content-Type": request.headers.get("content-type", "application/json")}
        try:
            ensure_own_page(request.headers, ())
            if not is_from_here(request):
                return _failed(403, "this page is for who sits at its machine")
            content = await request.body()
            status, kind, body = await run_in_threadpool(
                send, request.method, path, content, headers
            )
        except Refused as refused:
            return _failed(refused.status, refused.reason)
        except unreachable as error:
            return _failed(502, str(error))
        return Response(body, status, {"cache-control": "no-store"}, kind or None)

    no_stream = Route("/api/live", lambda _: Response(status_code=404))  # the page polls instead
    api = Route("/api/{path:path}", pass_on, methods=["GET", "POST", "PUT", "DELETE"])
    return Starlette(routes=[*page_routes(lambda: True), no_stream, api])


def _failed(status: int, reason: str) -> Response:
    return JSONResponse({"error": "not_passed_on", "reason": reason}, status)
