"""Cancelling a consumer without losing messages. Both clients share this code through `steps`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from minibroker.wire.amqp import spec

from ..exceptions import MiniBrokerClientError
from ..transport.base import Delivery, Listener
from .steps import resolve

ERRORS = (MiniBrokerClientError, OSError)


def nothing() -> tuple[()]:
    """What is held by an application that keeps no messages back."""
    return ()


async def stop_consumer(
    raw: Any,
    tag: str,
    callback: Callable[[Delivery], object] | None,
    no_ack: bool = False,
    held: Callable[[], Iterable[Delivery]] = nothing,
    ended: Callable[[], object] = nothing,
) -> list[int]:
    """Stop a consumer of a transport's channel. Returns the tags of the deliveries that went back.

    `callback` gets what arrived before the broker answered; with None all of that goes back. If it
    raises, the rest goes back and then the error is raised. Without acks nothing can go back, so it
    gets all of them unless it is interrupted, and the first error is raised at the end. `held`
    returns deliveries that the callback got but the application has not seen: they go back, too.

    A lost connection is no error here: the consumer has ended with it. `ended` is called only once
    the consumer has ended, so that a caller who could not cancel it may try again.
    """
    came: deque[Delivery] = deque()
    try:
        came.extend(await resolve(raw.cancel(tag)) or ())
    except ERRORS:
        if not raw.closed:
            raise
        came.extend(await resolve(raw.cancel(tag)) or ())
    ended()
    failed: BaseException | None = None
    while came and callback is not None and (no_ack or failed is None):
        try:
            callback(came.popleft())
        except BaseException as error:  # noqa: BLE001 -- raised below
            failed = failed or error
            if not isinstance(error, Exception):
                break
    back = [] if no_ack else [*held(), *came]
    await requeue_unseen(raw, back)
    if failed is not None:
        raise failed
    return [each.tag for each in back]


async def requeue_unseen(raw: Any, deliveries: Sequence[Delivery]) -> None:
    """Put deliveries that no application has seen back into their queue, in order.

    The channel is told even if there are none: it may be holding others back until then. What may
    or may not be of a stream, on a broker that refuses a nack there, goes back with its channel.
    """
    tags = [each.tag for each in deliveries]
    try:
        if not (tags and hasattr(raw, "may_refuse_nack") and raw.may_refuse_nack(deliveries[0])):
            await resolve(raw.requeue_unseen(tags))
        elif getattr(deliveries[0].consumer, "has_offset", False):  # nothing leaves a stream
            for tag in raw.unsettled(tags):
                await resolve(raw.ack(tag))
    except ERRORS:
        if not raw.closed:  # else they went back with the channel
            raise


async def catch_up(raw: Any, queue: str, others_go_back: Callable[[], object] = nothing) -> Any:
    """Wait until a quorum queue has had the acks of a socket's channel: a `get` comes behind them.

    Before a cancel: RabbitMQ itself puts back what an ack has made room for and is on its way,
    ahead of the older messages that are given back. These would be passed over until the queue
    gives up on them. After a cancel: a channel that closes drops acks that it has not passed on.

    The message that is taken counts as delivered. So none is, unless others go back ahead of it:
    it would stay the first, and each consumer that leaves would use up one of its deliveries.

    Returns the channel that it was done on, if any: close it last, it may hold the next message.
    """
    apart = None
    with suppress(*ERRORS):  # a queue with a single active consumer refuses, in turn as well
        await resolve(raw.call(spec.BasicCancel("")))  # the acks are on their way to the queue
        apart = await resolve(raw.connection.channel(Listener()))
        declared = await resolve(apart.call(spec.QueueDeclare(queue, passive=True)))
        if not declared.message_count or others_go_back():
            await resolve(apart.get(queue))
    return apart
