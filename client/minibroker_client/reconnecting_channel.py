"""The blocking client's channel on a shared data directory, whose calls reconnect automatically.

The application has not started the broker process, so it should not have to handle its loss.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from minibroker.common.signals import reraise_interrupt
from minibroker.wire.amqp import spec

from .blocking.ensuring import call_with_reconnects
from .channel import Channel
from .exceptions import LeaseLost
from .lifecycle.channel import ChannelState
from .lifecycle.deliveries import DeliveryBuffer
from .message import Message
from .transport.base import Delivery

logger = logging.getLogger(__name__)


class ReconnectingChannel(Channel):
    """A channel that repeats a call if the connection is lost before the call has completed.

    Acks and transactions are not repeated, because they belong to the lost connection.
    """

    __slots__ = ("_send_once",)

    _send_once: Callable[..., object]

    def _repeating[T](self, call: Callable[[], T], timeout: float | None = None) -> T:
        if self._lifecycle.closed:
            return call()
        channel = self._lifecycle
        return call_with_reconnects(channel.engine, channel.session, call, channel, timeout)

    def _choose_send(self, state: ChannelState) -> Callable[..., object]:
        self._send_once = super()._choose_send(state)
        return self._send_reconnecting if self._client.buffer is None else self._send_once

    def _send_reconnecting(self, *message: Any) -> object:
        if not self._transactional:
            return self._repeating(lambda: self._send_once(*message), *message[5:])
        if self._transport.lost and not self._lifecycle.closed:
            # An earlier call has raised the loss.
            self._lifecycle.engine.reconnect(self._lifecycle.session)
        return self._send_once(*message)

    def _publish_record(self, *message: Any, **options: Any) -> None:
        """Publish like `Channel._publish_record`."""
        publish = partial(super()._publish_record, *message, **options)
        return publish() if self._transactional else self._repeating(publish, *message[5:6])

    def _call(self, method: spec.MethodRecord) -> Any:
        return self._repeating(partial(super()._call, method))

    def purge_queue(self, name: str) -> int:
        """Purge a queue like `Channel.purge_queue`."""
        return self._repeating(partial(super().purge_queue, name))

    def get(self, queue: str, no_ack: bool = False) -> Message | None:
        """Fetch a message like `Channel.get`."""
        return self._repeating(partial(super().get, queue, no_ack))

    def _consume(self, queue: str, callback: Callable[[Delivery], None], *options: Any) -> str:
        """Start a consumer like `Channel._consume`. A lost ack does not end `drain_events`."""

        def deliver(delivery: Delivery) -> None:
            raw = self._transport
            try:
                callback(delivery)
            except LeaseLost as error:
                if not raw.lost:
                    raise
                logger.warning("%s", error)

        return self._repeating(partial(super()._consume, queue, deliver, *options))

    def _stop_consumer(
        self, tag: str, buffer: DeliveryBuffer[Any] | None = None, *, dispatch: bool = False
    ) -> None:
        """Cancel a consumer like `Channel._stop_consumer`."""
        self._unless_lost(partial(super()._stop_consumer, tag, buffer, dispatch=dispatch))

    def _close_transport(self) -> None:
        self._unless_lost(super()._close_transport)

    def _unless_lost(self, end: Callable[[], None]) -> None:
        """Call a function whose effect the loss of the connection also has."""
        transport = self._lifecycle.session.transport
        try:
            end()
        except self._client.recoverable_connection_errors:
            reraise_interrupt()
            if transport is not None and not transport.closed:
                raise
