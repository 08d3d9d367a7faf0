"""Publish timeouts for an asyncio socket. They count only the time in which no data is sent."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Awaitable
from contextlib import suppress
from typing import TYPE_CHECKING

from ...network.protocol.shell import PROGRESS_CHECKS, stall_error

if TYPE_CHECKING:
    from .sockets import SocketShell

if sys.platform == "linux":
    import fcntl
    import termios

_UNKNOWN = object()
logger = logging.getLogger(__name__)


async def unless_stalled[T](
    operation: Awaitable[T], shell: SocketShell, seconds: float, number: int | None
) -> T:
    """Await an operation, unless buffered output makes no progress for `seconds`.

    Raises the `stall_error` for `number` then. If the system does not report progress, it
    logs a warning instead and continues to wait, because the link may only be slow.
    """
    transport = shell.transport
    assert transport is not None
    loop, interval = asyncio.get_running_loop(), seconds / PROGRESS_CHECKS
    scope = asyncio.timeout(None)
    timer: asyncio.TimerHandle

    def check(buffered_before: int, queued_before: object, misses: int) -> None:
        nonlocal timer
        buffered, queued = transport.get_write_buffer_size(), _kernel_queue(transport)
        stalled = 0 < buffered_before <= buffered and queued == queued_before
        misses = misses + 1 if stalled else 0
        if misses == PROGRESS_CHECKS and queued is _UNKNOWN:
            logger.warning(
                "a write has not completed for %g s, but the publish timeout is not enforced, "
                "because this system does not report a write's progress; use asyncio.timeout() "
                "to limit the wait",
                seconds,
            )
        elif misses == PROGRESS_CHECKS:
            scope.reschedule(loop.time())
        elif buffered:
            timer = loop.call_later(interval, check, buffered, queued, misses)

    try:
        async with scope:
            timer = loop.call_later(interval, check, 0, None, 0)
            try:
                return await operation
            finally:
                timer.cancel()
    except TimeoutError:
        raise stall_error(seconds, number, shell.blocked) from None


def _kernel_queue(transport: asyncio.Transport) -> object:
    """Return a value that changes when the peer accepts data, in finer steps than asyncio's buffer.

    With TLS, and on Windows, asyncio's buffer size does not change until a whole write is done. If
    the kernel's count is not available either, the value is `_UNKNOWN`.
    """
    if sys.platform == "linux" and (connected := transport.get_extra_info("socket")) is not None:
        with suppress(OSError, ValueError):  # the socket is closed
            return fcntl.ioctl(connected.fileno(), termios.TIOCOUTQ, bytes(4))
    opaque = sys.platform == "win32" or transport.get_extra_info("sslcontext") is not None
    return _UNKNOWN if opaque else None
