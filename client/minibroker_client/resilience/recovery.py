"""Stopping consumers without losing a message, and restoring a connection after a loss.

A new connection gets the exchanges, queues and bindings that were declared on the old one, and its
open channels with their modes, prefetch and consumers. The channels stay the same objects; unacked
messages come again, and settling the old ones raises `LeaseLost`.

The functions are coroutines so that both clients follow the same rules. The asyncio client awaits
them. The blocking client calls them through `run`: its transports return answers, not awaitables,
so the coroutine never suspends.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Sequence
from inspect import isawaitable
from typing import Any, TypeVar

from minibroker.wire.amqp import spec

from ..exceptions import ChannelException, MiniBrokerClientError
from ..transport.base import Delivery, Listener, name_of
from .topology import Topology

ERRORS = (MiniBrokerClientError, OSError)
logger = logging.getLogger(__name__)
T = TypeVar("T")


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run one of these coroutines on a blocking transport, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    except RuntimeError as error:
        if isinstance(error.__cause__, StopIteration):  # Python lets none out of a coroutine
            raise error.__cause__ from None
        raise
    raise TypeError("a transport without an event loop returned something to await")


async def resolve(value: Any) -> Any:
    """What a transport returned, awaited if it has to be."""
    return await value if isawaitable(value) else value


# -- stopping a consumer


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
    await give_back(raw, back)
    if failed is not None:
        raise failed
    return [each.tag for each in back]


async def give_back(raw: Any, deliveries: Sequence[Delivery]) -> None:
    """Put deliveries that no application has seen back into their queue, in order.

    The channel is told even if there are none: it may be holding others back until then. What may
    or may not be of a stream, on a broker that refuses a nack there, goes back with its channel.
    """
    tags = [each.tag for each in deliveries]
    try:
        if not (tags and hasattr(raw, "may_refuse_nack") and raw.may_refuse_nack(deliveries[0])):
            await resolve(raw.give_back(tags))
        elif getattr(deliveries[0].consumer, "has_offset", False):  # nothing leaves a stream
            for tag in tags:
                await resolve(raw.ack(tag))
    except ERRORS:
        if not raw.closed:  # else they went back with the channel
            raise


async def give_back_again(raw: Any, tags: list[int]) -> None:
    """A rollback has also undone giving these deliveries back: give them back again."""
    if tags:
        await resolve(raw.give_back(tags))
        await resolve(raw.call(spec.TxCommit()))
        tags.clear()


# -- after a lost connection


async def restore(topology: Topology, transport: Any, channels: Sequence[Any] = ()) -> None:
    """Declare everything on a new connection of a transport, then reopen the channels.

    What the broker refuses now (a queue was made anew with other arguments, a permission is gone)
    is logged and left out.
    """
    if topology.exchanges or topology.queues or topology.bindings:
        await _declare_again(topology, transport, channels)
    for channel in channels:
        await reopen_channel(channel, transport)


async def _declare_again(topology: Topology, transport: Any, channels: Sequence[Any]) -> None:
    raw = await resolve(transport.channel(Listener()))

    async def declare(method: Any) -> Any:
        """The answer, or None if the broker refused it and closed the channel."""
        nonlocal raw
        try:
            return await resolve(raw.call(method))
        except ChannelException as error:
            logger.warning("%s %r did not come back: %s", name_of(method), method[0], error)
        raw = await resolve(transport.channel(Listener()))
        return None

    exchanges, queues = list(topology.exchanges.values()), list(topology.queues.items())
    for exchange in exchanges:
        await declare(exchange)
    for name, queue in queues:
        answer = await declare(queue)
        if answer is not None and answer.queue != name:
            topology.rename(name, answer.queue)
            for channel in channels:
                _rename_queue(channel.consumers, name, answer.queue)
    for binding in topology.bindings:
        await declare(binding)
    await resolve(raw.close())


def _rename_queue(consumers: dict[str, Any], old: str, new: str) -> None:
    for tag, started in consumers.items():
        if started.queue == old:
            consumers[tag] = started._replace(queue=new)


async def reopen_channel(channel: Any, transport: Any) -> None:
    """Reopen a channel with its modes, and its consumers each with the prefetch that it had."""
    await resolve(channel.attach(transport))
    raw = channel.raw
    prefetch = None
    for tag, started in list(channel.consumers.items()):
        if tag not in channel.consumers:  # it was stopped meanwhile
            continue
        if not await restart_consumer(channel, tag, prefetch):
            await reopen_channel(channel, transport)  # that error closed it
            return
        prefetch = started.prefetch
    await change_prefetch(raw, prefetch, channel.prefetch)


async def select_modes(channel: Any, raw: Any) -> None:
    """Put a transport's channel in the modes of a channel, before that uses it.

    What another thread or task published earlier would have no confirm, or be in no transaction.
    """
    if channel.confirming:
        await resolve(raw.call(spec.ConfirmSelect()))
    if channel.transactional:
        await resolve(raw.call(spec.TxSelect()))


async def change_prefetch(raw: Any, old: spec.BasicQos | None, new: spec.BasicQos | None) -> None:
    """Tell the broker another prefetch, if it is another one. None means no limit."""
    if new is not None and new != old:
        await resolve(raw.call(new))
    elif new is None and old is not None and not old.global_:  # a global limit is for all
        await resolve(raw.call(spec.BasicQos(0, 0, False)))


async def restart_consumer(channel: Any, tag: str, prefetch: spec.BasicQos | None) -> bool:
    """Start a consumer again on a channel that has this `prefetch` now; whether the broker took it.

    If not, the channel is closed, and its method `missed` was called.
    """
    raw, started = channel.raw, channel.consumers[tag]
    await change_prefetch(raw, prefetch, started.prefetch)
    try:
        await resolve(raw.consume(
            started.queue, started.callback, tag=tag, no_ack=started.no_ack,
            exclusive=started.exclusive, arguments=started.arguments,
        ))  # fmt: skip
    except ChannelException as error:
        logger.warning("consumer of queue %r did not come back: %s", started.queue, error)
        channel.missed(tag)
        return False
    if tag not in channel.consumers:  # it was stopped meanwhile
        await stop_consumer(raw, tag, started.callback if started.no_ack else None, started.no_ack)
    return True
