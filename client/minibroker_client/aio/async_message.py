"""Received messages for asyncio, with AMQP properties as attributes and a `process` block."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

from minibroker.common.interrupts import uninterruptible_if_embedded
from minibroker.jobs.headers import ORIGINAL_KEY, ORIGINAL_QUEUE
from minibroker.jobs.names import dead_queue

from ..exceptions import AMQPError, LeaseLost
from ..message import RECEIVED, ReceivedMessage, SettledMessage
from ..transport.property_records import remember_reply_queue
from .shells import COMPLETED

if TYPE_CHECKING:
    from minibroker.wire.amqp.spec import QueueDeclare

    from .async_channel import Channel

logger = logging.getLogger(__name__)
SETTLING_ERRORS = (AMQPError, LeaseLost, OSError)


class PropertyField[T]:
    """A property of AMQP, None where the publisher has said nothing."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, message: IncomingMessage | None, _: object) -> T | None:
        if message is None:  # asked of the class
            return self  # type: ignore[return-value]  # only for who looks at classes
        value: T | None = getattr(message._delivery.message.properties, self._name)
        return value


class IncomingMessage(ReceivedMessage):
    """A received message. Settle it with `ack`, `nack`, `reject`, `requeue` or `process`.

    It has the attributes of `minibroker_client.Message`, such as `body`, `payload` and `headers`.
    AMQP properties that the publisher did not set are `None`.

    Args:
        delivery: The transport's delivery.
        channel: The channel that the message was received on.
        accept: The content types that `payload` may decode.
    """

    if TYPE_CHECKING:
        channel: Channel  # type: ignore[assignment]  # the asyncio channel has the same methods
        delivery_tag: int

    _source: tuple[str, QueueDeclare | None] = "", None
    """The message's queue, and the connection's declaration of it when reading began."""
    _callback: asyncio.Future[Any] | None = None
    """The task of the consumer's callback that has received the message."""
    _was_cancelled = False
    """Whether a `process` block was cancelled, and has left the message to the callback's end."""
    _has_failed = False
    """Whether `_settle_failure` has been called."""

    @property
    def _is_unsettled(self) -> bool:
        """Whether the message is unsettled, also by a later `multiple` ack or nack."""
        return not self.acknowledged and self.delivery_tag > self.channel._settled_through

    @property
    def exchange(self) -> str:
        """The exchange that the message was published to."""
        return self._delivery.message.exchange

    @property
    def routing_key(self) -> str:
        """The routing key that the message was published with."""
        return self._delivery.message.routing_key

    @property
    def original_routing_key(self) -> str:
        """The routing key before a worker's first retry, or else the same as `routing_key`."""
        published = self._delivery.message
        headers = published.properties.headers or {}
        queue, key = headers.get(ORIGINAL_QUEUE), headers.get(ORIGINAL_KEY)
        # A handler may have copied these headers into a message for another queue.
        own_queues = (queue, dead_queue(queue)) if isinstance(queue, str) else ()
        is_copy = not published.exchange and published.routing_key in own_queues
        return key if is_copy and isinstance(key, str) else published.routing_key

    @property
    def redelivered(self) -> bool:
        """Whether the message was delivered before, possibly to another consumer."""
        return self._delivery.redelivered

    @property
    def reply_to(self) -> str | None:
        """The queue to send the reply to."""
        name = self._delivery.message.properties.reply_to
        if isinstance(name, str):
            remember_reply_queue(name)
        return name

    correlation_id = PropertyField[str]()
    """The ID that links a reply to its request."""
    message_id = PropertyField[str]()
    """The message ID."""
    priority = PropertyField[int]()
    """The message priority. A priority queue delivers higher values first."""
    delivery_mode = PropertyField[int]()
    """The delivery mode: 1 for transient, 2 for persistent."""
    expiration = PropertyField[str]()
    """The message TTL in milliseconds, as a string."""
    timestamp = PropertyField[datetime | int]()
    """The timestamp that the publisher set."""
    type = PropertyField[str]()
    """The application-defined message type."""
    user_id = PropertyField[str]()
    """The user that published the message, as verified by the broker."""
    app_id = PropertyField[str]()
    """The name of the application that published the message."""
    cluster_id = PropertyField[str]()
    """A string that AMQP 0-9-1 deprecates, but that is delivered unchanged."""

    def ack(self, multiple: bool = False) -> Awaitable[None]:  # type: ignore[override]  # awaitable
        """Acknowledge the message.

        Args:
            multiple: Also acknowledge all earlier deliveries on the channel.

        Returns:
            An awaitable. Awaiting it is optional, and waits only on a shared data directory, until
            the broker has stored the change.

        Raises:
            MessageStateError: The message is already settled.
        """
        super().ack(multiple)
        return self.channel._settled

    def reject(self, requeue: bool = False) -> Awaitable[None]:  # type: ignore[override]  # awaitable
        """Reject the message.

        Args:
            requeue: Requeue the message. By default the broker dead-letters or drops it.

        Returns:
            An awaitable. Awaiting it is optional, and waits only on a shared data directory, until
            the broker has stored the change.

        Raises:
            MessageStateError: The message is already settled.
        """
        super().reject(requeue)
        return self.channel._settled

    @uninterruptible_if_embedded
    def nack(self, multiple: bool = False, requeue: bool = True) -> Awaitable[None]:
        """Reject the message with `basic.nack`. Unlike `reject`, this requeues by default.

        Args:
            multiple: Also reject all earlier deliveries on the channel.
            requeue: Requeue the messages. If false, the broker dead-letters or drops them.

        Returns:
            An awaitable. Awaiting it is optional, and waits only on a shared data directory, until
            the broker has stored the change.

        Raises:
            MessageStateError: The message is already settled.
        """
        if self._state != RECEIVED:
            raise self._state_error()
        self.channel.nack(self._delivery.tag, multiple, requeue)
        self._state = "REQUEUED" if requeue else "REJECTED"
        return self.channel._settled

    def requeue(self) -> Awaitable[None]:  # type: ignore[override]  # awaitable
        """Return the message to its original position in the queue.

        Returns:
            An awaitable. Awaiting it is optional, and waits only on a shared data directory, until
            the broker has stored the change.

        Raises:
            MessageStateError: The message is already settled.
        """
        return self.reject(requeue=True)

    def process(
        self,
        requeue: bool | None = None,
        reject_on_redelivered: bool = False,
        ignore_processed: bool = False,
    ) -> ProcessBlock:
        """Create an async context manager that settles the message when its block ends.

        The message is acked if the block succeeds, and requeued if it is interrupted: by a
        cancellation, Ctrl-C or `sys.exit`. If the block raises, the message is moved to
        `QUEUE.dead` with its error. It is rejected instead if its queue has a dead-letter exchange,
        is temporary, or was not declared on this connection.

        Args:
            requeue: If the block raises, requeue the message (`True`), or reject it (`False`), so
                that the broker dead-letters or drops it.
            reject_on_redelivered: With `requeue`, do not requeue a message that was redelivered.
            ignore_processed: Allow the block to settle the message itself.

        Returns:
            A context manager for `async with`, which yields the message. It raises `MessageNotKept`
            if the message cannot be moved, after ending its consumer and requeuing it.
        """
        ignore_processed = ignore_processed or isinstance(self, SettledMessage)
        return ProcessBlock(self, requeue, reject_on_redelivered, ignore_processed)

    def _requeue_if_held(self) -> None:
        if self._is_unsettled and self.channel._lifecycle.holds(self._delivery):
            self.requeue()

    async def _settle_failure(self, error: Exception) -> None:
        """Keep or reject the message, after the application has failed to process it."""
        self._has_failed = True
        try:
            await self.channel._client._keeper.settle(self, error)
        except SETTLING_ERRORS as lost:
            _log_redelivery(lost)


class SettledIncomingMessage(IncomingMessage, SettledMessage):  # type: ignore[misc]  # awaitable
    """A message that was delivered without acks: `process` has nothing to settle."""

    def ack(self, multiple: bool = False) -> Awaitable[None]:  # type: ignore[override]  # awaitable
        """Do nothing."""
        return COMPLETED

    def nack(self, multiple: bool = False, requeue: bool = True) -> Awaitable[None]:
        """Raise `MessageStateError`, because the message was settled on delivery."""
        return self.reject(requeue)


@dataclass(slots=True, eq=False)
class ProcessBlock:
    """The `async with` block of `process`, and its arguments."""

    message: IncomingMessage
    requeue: bool | None
    reject_on_redelivered: bool
    ignore_processed: bool

    @property
    def _is_in_callback(self) -> bool:
        """Whether the consumer will settle the message by the outcome of its callback."""
        callback = self.message._callback
        return self.requeue is None and callback is not None and not callback.done()

    async def __aenter__(self) -> IncomingMessage:
        return self.message

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        message = self.message
        if self.ignore_processed and message.acknowledged:
            return
        try:
            if error is None:
                await message.ack()
            elif isinstance(error, asyncio.CancelledError) and self._is_in_callback:
                message._was_cancelled = True  # a timeout around the block turns it into a failure
            elif not isinstance(error, Exception):  # an interruption is not the message's fault
                message.reject(requeue=True)
            elif self.requeue is None and not message.acknowledged:
                await message._settle_failure(error)
            else:
                last_try = self.reject_on_redelivered and message.redelivered
                await message.reject(bool(self.requeue) and not last_try)
        except SETTLING_ERRORS as lost:
            _log_redelivery(lost)


def _log_redelivery(error: Exception) -> None:
    # Its connection is lost: the broker delivers it again, and the consumer goes on.
    logger.warning("could not settle a processed message, so it will be redelivered: %s", error)
