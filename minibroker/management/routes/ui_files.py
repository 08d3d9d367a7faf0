"""The static files: the web UI at `/` and `/page`, `/cli`, and a list of endpoints at `/api`."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from functools import cache
from html import escape
from importlib.resources import files

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from ...version import __version__
from ..login import is_local_request
from ..node import Node
from ..request import Resource
from .cli_download import INDEX, rabbitmqadmin_script

TYPES = {
    "css": "text/css; charset=utf-8",
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
HEADERS = {
    # Load nothing from other origins, and run no scripts except these files.
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self' blob:; connect-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'",
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cache-control": "no-cache",
}


def ui_routes(
    allows_auto_login: Callable[[], bool], is_test_broker: bool = False, is_proxy: bool = False
) -> list[Route]:
    """Return the routes that serve the web UI.

    `allows_auto_login` returns whether a browser on this machine may skip the login form. A proxy
    has its own login, which the browser cannot change.
    """

    def about(request: Request) -> Response:
        needs_no_login = is_local_request(request) and allows_auto_login()
        answer = {"version": __version__, "open": needs_no_login, "test": is_test_broker}
        return JSONResponse(answer | ({"proxy": True} if is_proxy else {}), headers=HEADERS)

    routes = [
        Route("/page/about.json", about),
        Route("/cli", _cli_index),
        Route("/cli/index.html", _cli_index),
        Route("/cli/rabbitmqadmin", _rabbitmqadmin),
    ]
    for name, content in read_ui_files().items():
        path = "/" if name == "index.html" else f"/page/{name}"
        routes.append(_file(path, content, TYPES[name.rpartition(".")[2]]))
    return routes


@cache
def read_ui_files() -> dict[str, bytes]:
    """Return the files of the web UI by name."""
    folder = files("minibroker.management").joinpath("web_ui")
    return {each.name: each.read_bytes() for each in folder.iterdir() if "." in each.name}


def _cli_index(request: Request) -> Response:
    root = "." if request.scope.get("raw_path", b"").endswith(b"/cli") else ".."
    return Response(INDEX.format(root=root), headers=HEADERS, media_type="text/html")


def _rabbitmqadmin(_: Request) -> Response:
    return Response(rabbitmqadmin_script(), headers=HEADERS, media_type="application/octet-stream")


def _file(path: str, content: bytes, kind: str) -> Route:
    etag = f'"{hashlib.sha256(content).hexdigest()[:20]}"'
    headers = {**HEADERS, "etag": etag}

    def answer(request: Request) -> Response:
        if request.headers.get("if-none-match") == etag:
            return Response(status_code=304, headers=headers)
        return Response(content, headers=headers, media_type=kind)

    return Route(path, answer)


def allows_auto_login(node: Node) -> bool:
    """Return whether `guest` has the default password and all listeners are local-only."""
    broker = node.broker
    if "internal" not in node.auth_backends:
        return False
    with broker._model.lock:
        return broker.users.verify("guest", b"guest") and all(
            each.port == 0 or each.address in {"127.0.0.1", "::1"} for each in broker._listeners
        )


REFERENCE = """<!doctype html>
<html lang="en"><meta charset="utf-8"><title>HTTP API</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="stylesheet" href="page/style.css">
<main><h1>HTTP API</h1>
<p>All paths are relative to <code>/api</code>. Requests and responses are described in
<a href="https://www.rabbitmq.com/docs/http-api-reference">RabbitMQ's reference</a>.</p>
<div class="scroll"><table><thead><tr><th>Path<th>Methods<th>Required user tag<tbody>
{rows}
</table></div></main>
"""


def reference(resources: Iterable[Resource]) -> Route:
    """Return the route that lists all API paths. It requires no login."""
    methods: dict[tuple[str, str], list[str]] = {}
    for each in resources:
        methods.setdefault((each.path, each.permission.tag or "no login"), []).extend(each.methods)
    rows = [
        f"<tr><td><code>{escape(path)}</code><td>{', '.join(names)}<td>{tag}"
        for (path, tag), names in methods.items()
    ]
    content = REFERENCE.format(rows="\n".join(rows))
    return Route("/api", lambda _: Response(content, headers=HEADERS, media_type="text/html"))
