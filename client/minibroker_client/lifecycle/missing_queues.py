"""Consumers that wait for their queues, for example while a RabbitMQ node is down.

RabbitMQ sends the same `basic.cancel` whether a queue was deleted or its node has stopped. A
passive declare distinguishes them. It is answered at once for a deleted queue. For a queue on a
stopped node, the reply can take up to a minute, or comes as soon as the node is back.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from minibroker.common.signals import reraise_interrupt
from minibroker.wire.amqp.spec import MethodRecord, QueueDeclare

from ..exceptions import ChannelException, PreconditionFailed
from ..transport.steps import TRANSPORT_ERRORS, MaybeAwaitable, resolve
from .channel import ChannelLifecycle
from .reconnect import Backoff
from .reply_texts import is_queue_unavailable
from .topology import Topology

logger = logging.getLogger(__name__)
PROMPT_REPLY = 1.0
"""Seconds within which RabbitMQ answers a passive declare unless the queue's node is down."""


def needs_node_check(channel: ChannelLifecycle, tag: str, recovers: bool) -> bool:
    """Return whether a cancelled consumer should wait if its queue's node turns out to be down."""
    if not recovers and tag in channel.consumers.cancel_callbacks:
        return False  # the application's `on_cancel` callback handles that case too
    socket = channel.transport.socket_channel
    return tag in channel.consumers.active and socket is not None and socket.may_be_clustered()


async def suspend_if_node_is_down(
    channel: ChannelLifecycle, tag: str, monotonic: Callable[[], float]
) -> bool:
    """Check the queue of a cancelled consumer. Returns `False` if the consumer must end."""
    transport, consumer, start = channel.transport, channel.consumers.active.get(tag), monotonic()
    if consumer is None:
        return False
    try:
        error = await channel.rejection_of(QueueDeclare(consumer.queue, passive=True))
        is_down = is_queue_unavailable(error) if error else monotonic() - start > PROMPT_REPLY
    except TRANSPORT_ERRORS as failure:
        reraise_interrupt()
        is_down = isinstance(failure, TimeoutError)
    if transport.closed:  # the consumer shares the fate of its channel
        return True
    if is_down:
        consumer.was_cancelled = True
        channel.suspend_consumer(tag)
    return is_down


async def await_missing_queues(
    channel: ChannelLifecycle,
    topology: Topology,
    backoff: Backoff,
    sleep: Callable[[float], MaybeAwaitable[object]],
    on_dropped: Callable[[], None],
) -> None:
    """Poll for the queues of a channel's missing consumers, and restart each when it is available.

    `on_dropped` is called after a cancelled consumer has been dropped, because its queue is gone.
    """
    while channel.consumers.missing and not channel.closed:
        await resolve(sleep(backoff.next_delay()))
        try:
            await _restart_available(channel, topology, on_dropped)
        except TRANSPORT_ERRORS as failure:
            reraise_interrupt()
            logger.warning("cannot restart the consumers of %s yet: %s", channel.facade, failure)
            if channel.transport.closed:  # the consumers restart with the channel
                return


async def _restart_available(
    channel: ChannelLifecycle, topology: Topology, on_dropped: Callable[[], None]
) -> None:
    consumers = channel.consumers
    for tag, consumer in list(consumers.missing.items()):
        only_waits = consumer.was_cancelled and not channel.outlives_its_queue(tag, consumer)
        if only_waits:
            error = await channel.rejection_of(QueueDeclare(consumer.queue, passive=True))
        else:
            error = await _declare_again(channel, topology.declarations_of(consumer.queue))
        if error is None and consumers.activate(tag):
            await channel.restart_consumer(tag)
        elif error and only_waits and not is_queue_unavailable(error):
            logger.warning("the consumer of queue %r has ended: %s", consumer.queue, error)
            consumers.drop(tag)
            on_dropped()


async def _declare_again(
    channel: ChannelLifecycle, methods: list[MethodRecord]
) -> ChannelException | None:
    """Declare and bind a queue, which another program may have recreated with other arguments."""
    error = await channel.rejection_of(*methods)
    if isinstance(error, PreconditionFailed) and error.method == "queue.declare":
        return await channel.rejection_of(*methods[1:])
    return error
