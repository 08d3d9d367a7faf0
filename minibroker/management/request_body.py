"""Reads request bodies within limits on size and time. They apply in any ASGI server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext

import anyio
from starlette.datastructures import Headers
from starlette.requests import Request

from .errors import ApiError, bad_request
from .request import MAX_BODY

MAX_ANONYMOUS_BODY = 16 << 10
"""The maximum size in bytes of a body that is read without a login, such as the login form."""
LARGE_BODY = 256 << 10
"""The size in bytes above which a body counts towards `MAX_LARGE_BODIES`."""
MAX_LARGE_BODIES = 4
"""The number of large bodies that are in memory at a time. Further requests wait."""
IDLE_TIMEOUT = 60.0
"""Seconds that a client may pause while it sends a body."""
BODY_TIMEOUT = 600.0
"""Seconds that a logged-in client has to send a whole body."""


def has_body(headers: Headers) -> bool:
    """Return whether a request's headers announce a body."""
    return _announced_size(headers) != 0


def _announced_size(headers: Headers) -> float | None:
    """Return the `Content-Length`, or `None` if the size is not known in advance."""
    length = headers.get("content-length", "0")
    if "transfer-encoding" in headers or not length.isdecimal():
        return None
    return float(length)  # unlike `int`, accepts any number of digits


class BodyReader:
    """Reads the bodies of one application's authenticated requests."""

    def __init__(self) -> None:
        self._large = anyio.Semaphore(MAX_LARGE_BODIES)

    @asynccontextmanager
    async def reading(self, request: Request) -> AsyncIterator[bytes]:
        """Read a body that is needed until the block ends. Raises `ApiError`."""
        size = _announced_size(request.headers)
        is_large = size is None or LARGE_BODY < size <= MAX_BODY
        async with self._large if is_large else nullcontext():
            yield await read_body(request, MAX_BODY, BODY_TIMEOUT)


async def read_body(request: Request, limit: int, seconds: float) -> bytes:
    """Read a body of at most `limit` bytes within `seconds`. Raises `ApiError`."""
    too_large = bad_request(f"the request body exceeds the limit of {limit} bytes")
    if (_announced_size(request.headers) or 0) > limit:
        raise too_large
    content, more, deadline = bytearray(), True, anyio.current_time() + seconds
    while more:
        try:
            with anyio.fail_after(min(IDLE_TIMEOUT, deadline - anyio.current_time())):
                message = await request.receive()
        except TimeoutError:
            raise ApiError(408, "request_timeout", "timed out reading the request body") from None
        if message["type"] == "http.disconnect":
            raise bad_request("the client disconnected before the end of the request body")
        content += message.get("body", b"")
        more = message.get("more_body", False)
        if len(content) > limit:
            raise too_large
    return bytes(content)
