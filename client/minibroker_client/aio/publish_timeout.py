"""The `timeout` of an asyncio publish, which limits the whole call."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TYPE_CHECKING

from ..exceptions import NotPublished, PublisherBlocked
from ..transport import deadlines

if TYPE_CHECKING:
    from .async_connection import Connection


class PublishTimeout:
    """Cancels a publish when its time is over, and reports whether the message may have arrived.

    A wait for a reconnect or a blocked broker ends on time. A broker that may only be slow has at
    least `REPLY_GRACE` for its reply, so that a short timeout still allows a round trip.
    """

    def __init__(self, connection: Connection, seconds: float) -> None:
        self._connection, self._seconds = connection, seconds
        self._scope = asyncio.timeout(None)
        self._last_request = connection.loop.time()
        self._in_doubt = 0
        """The number of times that the message was sent without an answer."""

    async def limit(self, publishing: Awaitable[None]) -> None:
        """Await a publish, which reports its progress to `on_sent` and `on_answered`."""
        try:
            async with self._scope:
                timer = self._connection.loop.call_later(self._seconds, self._on_due)
                try:
                    await publishing
                finally:
                    timer.cancel()
        except TimeoutError:
            if not self._scope.expired():
                raise
            raise self._error() from None

    def on_sent(self) -> None:
        """Record that the message has been passed to the transport."""
        self._in_doubt += 1
        self._last_request = self._connection.loop.time()

    def on_answered(self) -> None:
        """Record that the broker has confirmed, returned or rejected the message."""
        self._in_doubt -= 1

    def _on_due(self) -> None:
        shell = self._connection._shell
        is_held_up = shell.closed or (shell.blocked is not None and not self._in_doubt)
        self._scope.reschedule(self._last_request + (0 if is_held_up else deadlines.REPLY_GRACE))

    def _error(self) -> Exception:
        shell = self._connection._shell
        blocked = None if shell.closed else shell.blocked
        if blocked is not None:
            cause = f"the broker is blocking publishers: {blocked}"
        elif shell.closed:
            cause = f"the connection to {self._connection.as_uri()} is lost"
        else:
            cause = "the broker is not responding"
        text = f"basic.publish timed out after {self._seconds:g} seconds, because {cause}"
        if not self._in_doubt:
            return NotPublished(f"{text}. The message was not published")
        if blocked is not None:
            return PublisherBlocked(f"{text}. The operation may still take effect later")
        return TimeoutError(f"{text}. The message may still be delivered")
