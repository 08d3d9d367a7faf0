"""The background tasks that restart the consumers of an asyncio channel."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from ..lifecycle.channel import ChannelState
from ..lifecycle.missing_queues import (
    await_missing_queues,
    needs_node_check,
    suspend_if_node_is_down,
)
from ..lifecycle.reconnect import Backoff
from ..transport.base import own_tag
from ..transport.steps import TRANSPORT_ERRORS

if TYPE_CHECKING:
    from .async_channel import Channel

logger = logging.getLogger(__name__)


class Resumer:
    """Waits for the queues of a channel's consumers, and reopens the channel after an error."""

    def __init__(self, channel: Channel) -> None:
        self._channel, self._lifecycle = channel, channel._lifecycle
        self._connection = channel._client
        self._awaiting_queues: asyncio.Task[None] | None = None
        self._reopening: asyncio.Task[None] | None = None
        self._checking: set[asyncio.Task[None]] = set()

    def on_cancelled(self, broker_tag: str) -> None:
        """Handle the broker's `basic.cancel`, which may also mean that the queue's node is down."""
        tag = own_tag(broker_tag)
        if needs_node_check(self._lifecycle, tag, self._connection.recovers):
            task = self._start(self._check_cancelled(tag))
            self._checking.add(task)
            task.add_done_callback(self._checking.discard)
        else:
            self._lifecycle.on_cancelled(tag)

    async def _check_cancelled(self, tag: str) -> None:
        if not await suspend_if_node_is_down(self._lifecycle, tag, self._connection._loop.time):
            self._lifecycle.on_cancelled(tag)

    def await_missing_queues(self) -> None:
        """Start polling if a consumer is missing its queue, unless that is in progress."""
        lifecycle, consumers = self._lifecycle, self._lifecycle.consumers
        is_needed = lifecycle.state is ChannelState.OPEN and consumers.missing
        if is_needed and not _is_running(self._awaiting_queues):
            self._awaiting_queues = self._start(await_missing_queues(
                lifecycle, self._connection._topology, self._backoff(), asyncio.sleep,
                consumers.notify_dropped,
            ))  # fmt: skip

    def reopen_soon(self, error: Exception) -> None:
        """Restart the consumers that an error has interrupted, unless a call does so first."""
        logger.warning("an error has closed a channel, restarting its consumers: %s", error)
        self._reopening = self._start(self._reopen())

    async def _reopen(self) -> None:
        backoff = self._backoff()  # a redelivered message may cause the same error again
        while self._lifecycle.state is ChannelState.FAILED and self._connection.connected:
            await asyncio.sleep(backoff.next_delay())
            try:
                await self._channel._ready()
            except TRANSPORT_ERRORS as failure:
                logger.warning("cannot restart the consumers of a channel yet: %s", failure)

    def stop(self) -> None:
        """Cancel the tasks, because the transport channel has ended."""
        for task in self._awaiting_queues, self._reopening:
            if task is not None:
                task.cancel()
        self._awaiting_queues = self._reopening = None

    def _backoff(self) -> Backoff:
        return Backoff(self._connection._settings.background_retry)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._connection._loop.create_task(work)


def _is_running(task: asyncio.Task[None] | None) -> bool:
    return task is not None and not task.done()
