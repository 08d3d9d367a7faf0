"""Changing the prefetch limit of a running consumer, which AMQP allows only by restarting it."""

from __future__ import annotations

from ..transport.base import Delivery
from ..transport.deadlines import ReplyDeadline
from .channel import ChannelLifecycle
from .consumers import stop_consumer


async def change_limit(channel: ChannelLifecycle, tag: str, limit: int) -> bool:
    """Restart an active consumer with a prefetch limit that ignores its unacked messages.

    Returns:
        Whether its callback has received a message that was in transit.
    """
    if channel.transport.closed or (consumer := channel.consumers.active.pop(tag, None)) is None:
        return False
    channel.consumers.paused[tag], consumer.limit, has_dispatched = consumer, limit, False

    def dispatch(delivery: Delivery) -> None:
        nonlocal has_dispatched
        has_dispatched = True
        with ReplyDeadline(None):
            consumer.callback(delivery)

    try:
        await stop_consumer(channel.transport, consumer.broker_tag(tag), dispatch, False, None)
    finally:
        consumer.restarts += 1
        await channel.resume_consumer(tag)
    return has_dispatched


async def end_slow_start(channel: ChannelLifecycle, tag: str) -> None:
    """Remove the limit of a consumer that has received a new message. See `SlowStart`."""
    consumer = channel.consumers.active.get(tag)
    if consumer is not None and consumer.slow_start is not None:
        consumer.slow_start.is_over = True
        await change_limit(channel, tag, 0)


async def continue_slow_start(channel: ChannelLifecycle, tag: str) -> bool:
    """Let a consumer take one more message if it needs room. Returns as `change_limit` does."""
    consumer = channel.consumers.active.get(tag)
    slow_start = None if consumer is None else consumer.slow_start
    if slow_start is None or not slow_start.needs_room(channel.transaction.enabled):
        return False
    return await change_limit(channel, tag, 1)
