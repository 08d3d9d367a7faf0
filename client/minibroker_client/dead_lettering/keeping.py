"""What happens to a message whose consumer has failed without settling it.

Requeuing it would loop, and rejecting it destroys it unless its queue has a dead-letter exchange.
So it is copied to `QUEUE.dead`, as a worker's failed job is. The copy is published on a second
connection, because during a resource alarm a broker stops reading from a connection that
publishes, and would not see the acks that can end the alarm.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from functools import partial
from typing import Any, Protocol

from minibroker.common.publish_roles import COPY, Handling
from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.jobs.names import dead_queue
from minibroker.wire.amqp.spec import BasicQos, QueueDeclare

from ..exceptions import LeaseLost, MessageNotKept, PublisherBlocked
from ..lifecycle.channel import ChannelLifecycle
from ..lifecycle.consumers import is_quorum
from ..lifecycle.declarations import DEAD_LETTER_EXCHANGE, QUEUE_TYPE, SideChannel
from ..transport.base import Delivery
from ..transport.steps import TRANSPORT_ERRORS, ChannelSource
from .copies import REJECTIONS, Copies, dead_queue_arguments, declare_dead_queue
from .description import Description, describe

logger = logging.getLogger(__name__)
ERRORS = (*TRANSPORT_ERRORS, *REJECTIONS)


class Fate(Enum):
    """The way in which a failed message is settled."""

    KEEP = auto()
    """Copy it to `QUEUE.dead`, and then ack it."""
    REJECT = auto()
    ACK = auto()
    """Only make room in the prefetch limit. The message stays in its stream."""
    LEAVE = auto()


def decide(
    channel: ChannelLifecycle,
    delivery: Delivery,
    queue: str,
    declared: QueueDeclare | None,
    is_undecodable: bool,
) -> Fate:
    """Return the fate of a failed message. `declared` is the connection's own declaration."""
    if declared is None:
        socket = channel.transport.socket_channel
        if socket is not None and socket.may_refuse_nack(delivery):
            return Fate.LEAVE
    elif declared.arguments.get(QUEUE_TYPE) == "stream":
        return Fate.ACK
    elif declared.exclusive or declared.auto_delete or not declared.queue:
        return _reject(queue, declared)
    elif DEAD_LETTER_EXCHANGE not in declared.arguments:
        return Fate.KEEP
    # No number of retries makes a body valid.
    if is_undecodable and _was_rejected_by(queue, delivery):
        return Fate.KEEP
    return _reject(queue, declared)


def _reject(queue: str, declared: QueueDeclare | None) -> Fate:
    if declared is None or DEAD_LETTER_EXCHANGE not in declared.arguments:
        logger.warning(
            "rejecting a failed message from %r, which drops it unless that queue has a "
            "dead-letter exchange", queue,
        )  # fmt: skip
    return Fate.REJECT


def _was_rejected_by(queue: str, delivery: Delivery) -> bool:
    deaths = (delivery.message.properties.headers or {}).get("x-death")
    return isinstance(deaths, list) and any(
        isinstance(each, dict) and (each.get("queue"), each.get("reason")) == (queue, "rejected")
        for each in deaths
    )


class CopyConnection(Protocol):
    """A second connection to a consumer's broker."""

    @property
    def source(self) -> ChannelSource:
        """The transport connection."""
        ...

    async def publish(self, queue: str, body: bytes, properties: dict[str, Any]) -> None:
        """Publish a mandatory message, and wait for its confirm."""

    async def close(self) -> None:
        """Close the connection."""


class Keeper:
    """Publishes the dead letters of one connection's consumers. Calls must not overlap.

    Args:
        connect: Opens a connection to the URL that is in use.
    """

    def __init__(self, connect: Callable[[], Awaitable[CopyConnection]]) -> None:
        self._connect = connect
        self._connection: CopyConnection | None = None
        self._serves: ChannelSource | None = None
        """The consumers' transport connection. The next one may lead to another broker."""
        self._declared: set[str] = set()

    async def keep(
        self, channel: ChannelLifecycle, delivery: Delivery, queue: str, error: BaseException
    ) -> None:
        """Copy a message to its dead-letter queue. The caller must then ack it.

        Raises:
            MessageNotKept: The copy has failed, and the message is still unacked.
            LeaseLost: The broker has already requeued the message.
        """
        failure, target = describe(error), dead_queue(queue)
        if self._serves is not channel.source:
            await self.close()
        # An idle connection may have been lost, or the queue deleted.
        for is_last in (True,) if self._connection is None else (False, True):
            _check_lease(channel, delivery)
            try:
                await self._copy(channel, delivery, queue, failure)
                break
            except ERRORS as cause:
                reraise_interrupt()
                await self.close()
                if is_last or isinstance(cause, TimeoutError | PublisherBlocked):
                    await _notice_outage(channel)
                    _check_lease(channel, delivery)
                    raise MessageNotKept(
                        f"a message from queue {queue!r} has failed with {failure.name}, and stays "
                        f"there because it cannot be moved to {target!r}: {cause}. Allow this "
                        "program to declare and publish to that queue, or give the message's queue "
                        "a dead-letter exchange"
                    ) from cause
        logger.warning("moved a message from %r to %r after %s", queue, target, failure.name)

    async def _copy(
        self, channel: ChannelLifecycle, delivery: Delivery, queue: str, failure: Description
    ) -> None:
        if self._connection is None:
            self._connection, self._serves = await self._connect(), channel.source
        connection, target, message = self._connection, dead_queue(queue), delivery.message
        if target not in self._declared:
            async with SideChannel(connection.source) as side:
                await declare_dead_queue(side, target, await _arguments_for(channel, queue))
            self._declared.add(target)
        copies = Copies(message, queue, channel.is_backend)
        with Handling(channel.transport.directory_id, COPY):  # a full directory admits it
            await copies.dead_letter(
                partial(connection.publish, target, message.body), failure, 1, {}
            )

    async def close(self) -> None:
        """Close the second connection, if it is open."""
        connection, self._connection, self._declared = self._connection, None, set()
        if connection is not None:
            with suppress_errors(*TRANSPORT_ERRORS):
                await connection.close()


async def _arguments_for(channel: ChannelLifecycle, queue: str) -> dict[str, Any]:
    declared = channel.declaration_of(queue)
    arguments = {} if declared is None else declared.arguments
    return dead_queue_arguments(is_quorum(await channel.describe(queue)), arguments, True)


async def _notice_outage(channel: ChannelLifecycle) -> None:
    """Make a round trip, because the consumer's connection may notice an outage only later."""
    with suppress_errors(*TRANSPORT_ERRORS):
        await channel.rejection_of(BasicQos(0, 0, False))


def _check_lease(channel: ChannelLifecycle, delivery: Delivery) -> None:
    if not channel.holds(delivery):
        raise LeaseLost.of(delivery.tag)
