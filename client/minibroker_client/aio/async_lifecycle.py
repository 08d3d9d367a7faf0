"""The state of an asyncio connection, which retries the declarations that recovery could not make.

The client reconnects in the background, where no call could raise the broker's error.
"""

from __future__ import annotations

import asyncio
import logging

from ..lifecycle.connection import ConnectionLifecycle
from ..lifecycle.policy import ASYNCIO
from ..lifecycle.reconnect import Backoff
from ..settings.records import RetrySettings
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO
from .shells import AsyncShell

logger = logging.getLogger(__name__)


class Lifecycle(ConnectionLifecycle[AsyncShell[ChannelIO]]):
    """A lifecycle that repeats rejected declarations with the delays in `retry`."""

    def __init__(self, retry: RetrySettings) -> None:
        super().__init__(ASYNCIO)
        self._retry = retry
        self._redeclaring: asyncio.Task[None] | None = None

    def on_declarations_rejected(self) -> None:
        """Start retrying in a task, unless it is running."""
        task, shell = self._redeclaring, self.transport
        if shell is not None and (task is None or task.done()):
            self._redeclaring = asyncio.create_task(self._redeclare(shell))

    async def _redeclare(self, shell: AsyncShell[ChannelIO]) -> None:
        backoff, rejections = Backoff(self._retry), self.rejections
        pending = rejections.ends()
        while pending and not shell.closed:
            await asyncio.sleep(backoff.next_delay())
            pending |= rejections.ends()
            if error := rejections.take_error():
                logger.warning("retrying declarations: %s", error)
            try:
                await self.replay(shell).restore(pending)
            except TRANSPORT_ERRORS as failure:
                logger.warning("cannot retry the rejected declarations yet: %s", failure)
            else:
                pending = rejections.ends()

    def disconnect(self) -> AsyncShell[ChannelIO] | None:
        """Stop retrying, because the next connection replays all declarations."""
        task, self._redeclaring = self._redeclaring, None
        if task is not None:
            task.cancel()
        return super().disconnect()
