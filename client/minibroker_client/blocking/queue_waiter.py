"""The thread in which a blocking channel's consumers wait for queues whose node is down.

RabbitMQ can take a minute to answer each check, which must not delay the other consumers.
"""

from __future__ import annotations

import threading

from minibroker.common.real_time import monotonic

from ..lifecycle.missing_queues import (
    PROMPT_REPLY,
    await_missing_queues,
    needs_node_check,
    suspend_if_node_is_down,
)
from ..lifecycle.reconnect import Backoff
from ..transport.base import own_tag
from ..transport.deadlines import ReplyDeadline
from ..transport.steps import run
from .channel_lifecycle import BlockingChannelLifecycle


class QueueWaiter:
    """Restarts the missing consumers of one channel. Their callbacks run in `drain_events`."""

    def __init__(self, channel: BlockingChannelLifecycle) -> None:
        self._engine, self._connection, self._channel = channel.engine, channel.session, channel
        self._running = threading.Lock()

    def on_cancelled(self, broker_tag: str) -> None:
        """Handle the broker's `basic.cancel`: end the consumer, unless its queue's node is down."""
        channel, tag = self._channel, own_tag(broker_tag)
        if needs_node_check(channel, tag, self._engine.recovers):
            with ReplyDeadline(PROMPT_REPLY):
                if run(suspend_if_node_is_down(channel, tag, monotonic)):
                    return
        channel.consumers.on_cancelled(tag)

    def start(self) -> None:
        """Start the thread if a consumer is missing, unless it is running."""
        if self._is_needed() and self._running.acquire(blocking=False):
            threading.Thread(target=self._run, name="minibroker-queues", daemon=True).start()

    def _is_needed(self) -> bool:
        channel = self._channel
        is_open = self._connection.connected and not (channel.closed or channel.transport.lost)
        return is_open and bool(channel.consumers.missing)

    def _run(self) -> None:
        connection, backoff = self._connection, Backoff(self._engine.settings.background_retry)
        try:
            with ReplyDeadline(None):  # a thread may inherit the context that started it
                run(await_missing_queues(
                    self._channel, connection.topology, backoff, threading.Event().wait,
                    connection.on_consumers_interrupted,
                ))  # fmt: skip
        finally:
            self._running.release()
        self.start()  # for a consumer that went missing just now, or again after a reconnect
