"""Determines whether the broker would dead-letter a message that has expired in the buffer.

Such a message is published with a TTL of 0. By RabbitMQ's "Time-to-Live and Expiration" guide, it
then expires on reaching its queue, unless it can be delivered to a consumer immediately. The queue
must therefore have no consumer, like a delay queue. Only the default exchange tells which queue a
message reaches, and only a declaration tells that the queue has a dead-letter exchange.
"""

from __future__ import annotations

from math import inf
from typing import Any

from minibroker.wire.amqp.spec import QueueDeclare

from ..exceptions import ChannelException
from ..transport.base import Listener
from ..transport.steps import resolve
from .expiry import Clock
from .host import Host, Session
from .spool import StoredMessage
from .store import MessageStore

CHECK_INTERVAL = 0.25
"""Seconds after which a queue's consumers are counted again, before another message is sent."""


class DeadLettering:
    """The queues that one transport connection has checked for consumers."""

    def __init__(self, host: Host, session: Session, store: MessageStore, clock: Clock) -> None:
        self._host, self._session, self._clock = host, session, clock
        self._saved_queues = store.saved_topology().queues if store.adopted else {}
        self._checked_at: dict[str, float] = {}
        self._unconsumed: set[str] = set()

    def is_possible(self, message: StoredMessage) -> bool:
        """Return whether to publish an expired message. Call `check` first, if that is due."""
        return self._has_dead_letter_queue(message) and message.routing_key in self._unconsumed

    def is_check_due(self, message: StoredMessage) -> bool:
        """Return whether the consumers of an expired message's queue must be counted."""
        due = self._checked_at.get(message.routing_key, -inf) + CHECK_INTERVAL
        return self._has_dead_letter_queue(message) and self._clock.monotonic() >= due

    async def check(self, message: StoredMessage) -> None:
        """Count the consumers of a message's queue. Raises only if the connection fails."""
        name = message.routing_key
        self._unconsumed.discard(name)
        channel = await resolve(self._host.transport(self._session).channel(Listener()))
        try:
            queue: Any = await resolve(channel.call(QueueDeclare(name, passive=True)))
        except ChannelException:
            pass  # the queue is missing or inaccessible, and the broker has closed the channel
        else:
            await resolve(channel.close())
            if not queue.consumer_count:
                self._unconsumed.add(name)
        self._checked_at[name] = self._clock.monotonic()

    def _has_dead_letter_queue(self, message: StoredMessage) -> bool:
        name, headers = message.routing_key, message.properties.get("headers") or {}
        if message.exchange or "CC" in headers or "BCC" in headers:
            return False
        queue = self._session.topology.queues.get(name) or self._saved_queues.get(name)
        return queue is not None and "x-dead-letter-exchange" in queue.arguments
