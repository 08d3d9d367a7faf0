"""`/api/live`: any GET of the API, answered again whenever it changes (server-sent events).

So a page shows what the API says, with the same rights, and a change comes within a second. Looking
takes a tenth of the time at the most, however much there is to look at.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from ..refusals import bad_request

PERIOD = 0.5
"""Seconds between two looks, at least."""
STEP = 0.25
"""Seconds after which it notices that the server closes, at the latest."""
REST = 10
"""It rests so many times as long as a look took."""
MAX_PATHS = 20
KEEP_ALIVE = 15
"""Seconds after which something is sent in any case, to notice a client that is gone."""


async def event_stream(
    request: Request, get: Callable[[Request], Response], is_closing: Callable[[], bool]
) -> Response:
    """The answers to the paths of a query, as they change; `get` gives one, in a thread.

    Raises Refused where there is no path, or too many.
    """
    paths = request.query_params.getlist("path")
    if not 0 < len(paths) <= MAX_PATHS:
        raise bad_request(f"path: 1 to {MAX_PATHS} paths of this API are wanted")
    # A wrong login is refused at once, not in each event.
    whoami = await run_in_threadpool(get, _for_path(request, "whoami"))
    if whoami.status_code != 200:
        return whoami
    events = _events({path: _for_path(request, path) for path in paths}, get, is_closing)
    headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
    return StreamingResponse(events, headers=headers, media_type="text/event-stream")


async def _events(
    wanted: dict[str, Request], get: Callable[[Request], Response], is_closing: Callable[[], bool]
) -> AsyncIterator[bytes]:
    loop = asyncio.get_running_loop()
    sent: dict[str, tuple[int, bytes]] = {}
    sent_at = loop.time()
    while not is_closing():
        begun = loop.time()
        for path, request in wanted.items():
            found = await run_in_threadpool(get, request)
            answer = found.status_code, bytes(found.body) or b"null"
            if sent.get(path) != answer:
                sent[path], sent_at = answer, loop.time()
                name = json.dumps(path).encode()
                yield b'data: {"path":%s,"status":%d,"body":%s}\n\n' % (name, *answer)
        now = loop.time()
        if now - sent_at > KEEP_ALIVE:
            sent_at = now
            yield b": still here\n\n"
        for _ in range(round(max(PERIOD, REST * (now - begun)) / STEP)):
            if is_closing():
                return
            await asyncio.sleep(STEP)


def _for_path(request: Request, path: str) -> Request:
    """The same request for another path of the API."""
    where, _, query = path.partition("?")
    api, _, _ = request.scope["path"].rpartition("/")
    changed = {"method": "GET", "path": f"{api}/{where}", "query_string": query.encode()}
    return Request({**request.scope, **changed})
