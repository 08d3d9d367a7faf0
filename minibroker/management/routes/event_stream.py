"""Tells a page what has changed: any GET of the API, answered again and again (server-sent events).

So a page shows what the API says, with the same rights, and a change comes within a second. Looking
takes a tenth of the time at the most, however much there is to look at.
"""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING

from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import StreamingResponse

from ..asked import bad_request

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from starlette.responses import Response

PERIOD = 0.5
"""Seconds between two looks, at least."""
STEP = 0.25
"""Seconds after which somebody who closes this is heard, at the latest."""
SHARE = 10
"""So many times as long as a look took, it rests."""
MOST = 20
"""Paths of one page."""
SIGN = 15
"""Seconds after which something is sent in any case: whoever is gone is noticed."""


class LiveAnswers:
    """Answers to several paths, as they change."""

    def __init__(self, get: Callable[[Request], Response], is_closing: Callable[[], bool]) -> None:
        """`get` answers a GET of the API; it is called in a thread."""
        self._get = get
        self._is_closing = is_closing

    async def answer(self, request: Request) -> Response:
        """The stream. Raises Refused where there is no path, or too many, or no login."""
        paths = request.query_params.getlist("path")
        if not 0 < len(paths) <= MOST:
            raise bad_request(f"path: 1 to {MOST} paths of this API are wanted")
        # Refused at once, not in each event, for who may not log in.
        whoami = await run_in_threadpool(self._get, _request(request, "whoami"))
        if whoami.status_code != 200:
            return whoami
        headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
        wanted = {path: _request(request, path) for path in paths}
        return StreamingResponse(
            self._events(wanted), headers=headers, media_type="text/event-stream"
        )

    async def _events(self, wanted: dict[str, Request]) -> AsyncIterator[bytes]:
        loop = asyncio.get_running_loop()
        said: dict[str, tuple[int, bytes]] = {}
        told = loop.time()
        while not self._is_closing():
            begun = loop.time()
            for path, request in wanted.items():
                found = await run_in_threadpool(self._get, request)
                answer = found.status_code, bytes(found.body) or b"null"
                if said.get(path) != answer:
                    said[path] = answer
                    told = loop.time()
                    yield b'data: {"path":%s,"status":%d,"body":%s}\n\n' % (
                        json.dumps(path).encode(),
                        *answer,
                    )
            now = loop.time()
            if now - told > SIGN:
                told = now
                yield b": still here\n\n"
            await self._rest(max(PERIOD, SHARE * (now - begun)))

    async def _rest(self, seconds: float) -> None:
        """Wait, but for no long time when it is closing."""
        for _ in range(round(seconds / STEP)):
            if self._is_closing():
                return
            await asyncio.sleep(STEP)


def _request(request: Request, path: str) -> Request:
    """The same one for another path of the API."""
    where, _, query = path.partition("?")
    before, _, _ = request.scope["path"].rpartition("/")
    return Request(
        {
            **request.scope,
            "method": "GET",
            "path": f"{before}/{where}",
            "query_string": query.encode(),
        }
    )
