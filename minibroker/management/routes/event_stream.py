"""`/api/live`: streams API responses as server-sent events whenever they change.

The web UI thus shows exactly what a GET would return, with the same permissions, and sees a change
within a second. Polling uses at most a tenth of the time, however large the broker is, or half
for a stream that follows only the message history.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import AsyncIterator, Callable

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from ..errors import bad_request
from ..http_connections import mark_logged_in
from ..to_json import encode_json

MIN_POLL_INTERVAL = 0.5
"""The minimum time between polls, in seconds."""
SHUTDOWN_CHECK_INTERVAL = 0.25
"""The maximum time to notice that the server is closing, in seconds."""
IDLE_FACTOR = 10
"""The pause after a poll, as a multiple of the time that the poll took."""
HISTORY_IDLE_FACTOR = 1
"""Replaces `IDLE_FACTOR` in a stream of only history paths. A busy broker replaces its whole
history within seconds, so after a longer pause the listed messages could no longer be opened.
"""
MAX_PATHS = 20
"""The maximum number of paths in one stream. Every poll requests all of them."""
KEEP_ALIVE_INTERVAL = 15
"""Seconds of silence after which a keep-alive comment is sent, to detect disconnected clients."""


async def event_stream(
    request: Request, get: Callable[[Request], Response], is_closing: Callable[[], bool]
) -> Response:
    """Stream the responses for the query's `path` parameters as they change.

    `get` handles one GET request, and is called in a worker thread.

    Raises:
        ApiError: The query has no path, or too many.
    """
    paths = request.query_params.getlist("path")
    if not 0 < len(paths) <= MAX_PATHS:
        raise bad_request(f"path: expected 1 to {MAX_PATHS} API paths")
    # Reject a failed login once, up front, rather than in every event.
    whoami = await run_in_threadpool(get, _for_path(request, "whoami"))
    if whoami.status_code != 200:
        return whoami
    mark_logged_in(request.scope)
    events = _events({path: _for_path(request, path) for path in paths}, get, is_closing)
    # Without an encoding, old versions of Starlette compress the stream, which delays the events.
    headers = {
        "cache-control": "no-store",
        "x-accel-buffering": "no",
        "content-encoding": "identity",
    }
    return StreamingResponse(events, headers=headers, media_type="text/event-stream")


async def _events(
    wanted: dict[str, Request], get: Callable[[Request], Response], is_closing: Callable[[], bool]
) -> AsyncIterator[bytes]:
    loop = asyncio.get_running_loop()
    sent: dict[str, bytes] = {}
    sent_at = loop.time()
    shown = [path for path in wanted if not path.startswith("whoami")]  # every view adds these
    follows_history = shown and all(path.startswith("history") for path in shown)
    idle_factor = HISTORY_IDLE_FACTOR if follows_history else IDLE_FACTOR
    while not is_closing():
        begun = loop.time()
        for path, request in wanted.items():
            event, digest = await run_in_threadpool(_poll, get, path, request)
            if sent.get(path) != digest:
                sent[path], sent_at = digest, loop.time()
                yield event
        now = loop.time()
        if now - sent_at > KEEP_ALIVE_INTERVAL:
            sent_at = now
            yield b": still here\n\n"
        for _ in range(
            round(max(MIN_POLL_INTERVAL, idle_factor * (now - begun)) / SHUTDOWN_CHECK_INTERVAL)
        ):
            if is_closing():
                return
            await asyncio.sleep(SHUTDOWN_CHECK_INTERVAL)


def _poll(get: Callable[[Request], Response], path: str, request: Request) -> tuple[bytes, bytes]:
    """Return the event for a path's current response, and a digest to detect changes."""
    found = get(request)
    body = bytes(found.body) or b"null"
    if found.body and found.media_type != "application/json":
        body = encode_json(body.decode(errors="replace"))
    name = json.dumps(path).encode()
    event = b'data: {"path":%s,"status":%d,"body":%s}\n\n' % (name, found.status_code, body)
    return event, hashlib.sha256(event).digest()


def _for_path(request: Request, path: str) -> Request:
    """Return a copy of the request, as a GET for another API path."""
    where, _, query = path.partition("?")
    api, _, _ = request.scope["path"].rpartition("/")
    changed = {"method": "GET", "path": f"{api}/{where}", "query_string": query.encode()}
    return Request({**request.scope, **changed})
