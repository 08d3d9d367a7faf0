"""Keeps the messages that a blocking consumer cannot decode. See `dead_lettering.keeping`."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Any

from minibroker.wire.amqp.spec import ConfirmSelect

from ..dead_lettering.keeping import Fate, Keeper, decide
from ..exceptions import LeaseLost
from ..lifecycle.channel import ChannelLifecycle
from ..message import Message, returned_error
from ..transport.base import ClientChannel, ClientConnection, Delivery, Listener, Returned
from ..transport.publishes import nack_error
from ..transport.steps import run

logger = logging.getLogger("minibroker_client.consumer")
COPY_TIMEOUT = 30.0
"""Seconds for which a blocked broker may hold up the consumer's thread."""


class BlockingCopyConnection:
    """A `CopyConnection` whose coroutines never suspend."""

    def __init__(self, source: ClientConnection) -> None:
        self.source = source
        self._channel: ClientChannel | None = None
        self._returned: list[Returned] = []

    async def publish(self, queue: str, body: bytes, properties: dict[str, Any]) -> None:
        """Publish a mandatory message, and wait for its confirm."""
        if (raw := self._channel) is None or raw.closed:
            raw = self._channel = self.source.channel(Listener(self._returned.append))
            raw.call(ConfirmSelect())
        number = raw.publish("", queue, body, raw.properties(properties), True, COPY_TIMEOUT)
        is_acked = raw.confirmed(number, COPY_TIMEOUT)
        if self._returned:
            raise returned_error(self._returned.pop())
        if not is_acked:
            raise nack_error("", queue, number, raw.publish_tracker.reason_for(number))

    async def close(self) -> None:
        """Close the connection."""
        self.source.close()


class BlockingKeeper:
    """Settles the undecodable messages of one connection. Thread-safe.

    Args:
        dial: Opens another transport connection to the URL that is in use.
    """

    def __init__(self, dial: Callable[[], ClientConnection]) -> None:
        async def connect() -> BlockingCopyConnection:
            return BlockingCopyConnection(dial())

        self._keeper = Keeper(connect)
        self._lock = threading.Lock()

    def settle(
        self,
        channel: ChannelLifecycle,
        message: Message,
        delivery: Delivery,
        queue: str,
        error: Exception,
    ) -> None:
        """Keep or reject a message. Raises `MessageNotKept` if it cannot be kept."""
        fate = decide(channel, delivery, queue, channel.declaration_of(queue), is_undecodable=True)
        try:
            if fate is Fate.KEEP:
                with self._lock:
                    run(self._keeper.keep(channel, delivery, queue, error))
            if fate is Fate.REJECT:
                message.reject()
            elif fate is not Fate.LEAVE:
                message.ack()
        except LeaseLost as lost:
            logger.warning("%s", lost)

    def close(self) -> None:
        """Close the second connection, which ends another thread's wait for it."""
        run(self._keeper.close())
