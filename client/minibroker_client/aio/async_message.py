"""A message as an event loop gets it: AMQP's properties as attributes, and `process`."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Generator
from dataclasses import dataclass
from datetime import datetime
from typing import Generic, TypeVar

from ..exceptions import AMQPError, LeaseLost
from ..message import ReceivedMessage, SettledMessage

logger = logging.getLogger(__name__)
T = TypeVar("T")


class CompletedCall:
    """What `ack` and its like return: they have finished, so awaiting this is optional."""

    __slots__ = ()

    def __await__(self) -> Generator[None, None, None]:
        yield from ()


COMPLETED = CompletedCall()


class PropertyField(Generic[T]):
    """A property of AMQP, None where the publisher has said nothing."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, message: IncomingMessage | None, _: object) -> T | None:
        if message is None:  # asked of the class
            return self  # type: ignore[return-value]  # only for who looks at classes
        value: T | None = getattr(message._delivery.message.properties, self._name)
        return value


class IncomingMessage(ReceivedMessage):
    """A message that is to be settled: by `ack`, `reject`, `requeue`, or `process`."""

    @property
    def exchange(self) -> str:
        """Where it was published."""
        return self._delivery.message.exchange

    @property
    def routing_key(self) -> str:
        """With which key."""
        return self._delivery.message.routing_key

    @property
    def redelivered(self) -> bool:
        """Whether it was delivered before, perhaps to somebody else."""
        return self._delivery.redelivered

    reply_to = PropertyField[str]()
    """The queue for the answer."""
    correlation_id = PropertyField[str]()
    """What the answer has to have, too."""
    message_id = PropertyField[str]()
    """Its own name."""
    priority = PropertyField[int]()
    """The higher, the sooner, in a queue that knows priorities."""
    delivery_mode = PropertyField[int]()
    """2 for one that outlives the broker."""
    expiration = PropertyField[str]()
    """Milliseconds that it could wait in its queue."""
    timestamp = PropertyField[datetime | int]()
    """When it was published, as its publisher says."""
    type = PropertyField[str]()
    """What kind of message it is."""
    user_id = PropertyField[str]()
    """Who published it; the broker has checked that."""
    app_id = PropertyField[str]()
    """The program that published it."""

    def ack(self, multiple: bool = False) -> CompletedCall:  # type: ignore[override]  # awaitable
        """Settle it; with `multiple` also all before it. Need not be awaited."""
        super().ack(multiple)
        return COMPLETED

    def reject(self, requeue: bool = False) -> CompletedCall:  # type: ignore[override]  # awaitable
        """Refuse it: dead-lettered, or with `requeue` back in its place. Need not be awaited."""
        super().reject(requeue)
        return COMPLETED

    def requeue(self) -> CompletedCall:  # type: ignore[override]  # awaitable
        """Put it back into its place. Need not be awaited."""
        return self.reject(requeue=True)

    def process(
        self,
        requeue: bool = False,
        reject_on_redelivered: bool = False,
        ignore_processed: bool = False,
    ) -> ProcessBlock:
        """`async with message.process()`: acks it at the end of the block.

        It is refused when the block raises: dead-lettered or dropped, or with `requeue` back in its
        queue, but with `reject_on_redelivered` not a second time. A block that is cancelled puts it
        back. With `ignore_processed` the block may settle it itself.
        """
        ignore_processed = ignore_processed or isinstance(self, SettledMessage)
        return ProcessBlock(self, requeue, reject_on_redelivered, ignore_processed)


class SettledIncomingMessage(IncomingMessage, SettledMessage):  # type: ignore[misc]  # awaitable
    """A message that was delivered without acks: `process` has nothing to settle."""

    def ack(self, multiple: bool = False) -> CompletedCall:  # type: ignore[override]  # awaitable
        """Do nothing."""
        return COMPLETED


@dataclass(slots=True, eq=False)
class ProcessBlock:
    """The `async with` block of `process`, and its arguments."""

    message: IncomingMessage
    requeue: bool
    reject_on_redelivered: bool
    ignore_processed: bool

    async def __aenter__(self) -> IncomingMessage:
        return self.message

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        message = self.message
        if self.ignore_processed and message.acknowledged:
            return
        try:
            if kind is None:
                message.ack()
            elif issubclass(kind, asyncio.CancelledError):
                message.reject(requeue=True)
            else:
                last_try = self.reject_on_redelivered and message.redelivered
                message.reject(self.requeue and not last_try)
        except (AMQPError, LeaseLost, OSError) as error:
            # Its connection is lost: the broker delivers it again, and the consumer goes on.
            logger.warning("a message that was processed comes again: %s", error)
