"""Restoring a connection's state after a reconnect. Both clients share this code through `steps`.

Exchanges, queues and bindings are declared again on the new connection. Open channels are restored
with their modes, prefetch limits and consumers, and remain the same objects. Unacked messages are
redelivered, and settling an old delivery raises `LeaseLost`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from minibroker.wire.amqp import spec

from ..exceptions import ChannelException, NotFound, RecoverableConnectionError, ResourceLocked
from ..transport.base import Listener, name_of
from .channel_state import ChannelState, Prefetch, StartedConsumer
from .leaving import stop_consumer
from .steps import resolve
from .topology import Topology

logger = logging.getLogger(__name__)


async def restore(
    topology: Topology, transport: Any, channels: Sequence[Any] = (), insists: bool = False
) -> None:
    """Declare everything on a new connection of a transport, then reopen the channels.

    What the broker refuses now (a queue was made anew with other arguments, a permission is gone)
    is logged and left out. With `insists`, an exclusive queue that another connection has raises
    `RecoverableConnectionError`: that is the lost one, until the broker notices.
    """
    if topology.exchanges or topology.queues or topology.bindings:
        await _declare_again(topology, transport, channels, insists)
    for channel in channels:
        await reopen_channel(channel, transport)


async def _declare_again(
    topology: Topology, transport: Any, channels: Sequence[Any], insists: bool
) -> None:
    raw = await resolve(transport.channel(Listener()))

    async def declare(method: Any) -> Any:
        """The answer, or None if the broker refused it and closed the channel."""
        nonlocal raw
        try:
            return await resolve(raw.call(method))
        except ChannelException as error:
            is_own = isinstance(method, spec.QueueDeclare) and method.exclusive
            if insists and is_own and isinstance(error, ResourceLocked):
                raise RecoverableConnectionError(
                    f"the lost connection still owns an exclusive queue: {error}"
                ) from error
            if not getattr(method, "passive", False):
                logger.warning(
                    "%s %r failed during recovery: %s", name_of(method), method[0], error
                )
        raw = await resolve(transport.channel(Listener()))
        return None

    exchanges, queues = list(topology.exchanges.values()), list(topology.queues.items())
    for exchange in exchanges:
        await declare(exchange)
    consumers: dict[str, list[StartedConsumer]] = {}
    for started in [each for channel in channels for each in list(channel.consumers.values())]:
        consumers.setdefault(started.queue, []).append(started)
    for name, queue in queues:
        await _declare_queue(topology, declare, name, queue, consumers.get(name, []))
    for binding in topology.bindings:
        await declare(binding)
    await resolve(raw.close())


async def _declare_queue(
    topology: Topology,
    declare: Callable[[Any], Awaitable[Any]],
    name: str,
    queue: spec.QueueDeclare,
    consumers: list[StartedConsumer],
) -> None:
    """Its consumers follow it to a new name, and to the beginning of a new stream."""
    followed = [each.offsets for each in consumers if each.offsets]
    if followed and await declare(spec.QueueDeclare(name, passive=True)) is None:
        for offsets in followed:
            offsets.clear()
    answer = await declare(queue)
    if answer is not None and answer.queue != name:
        topology.rename(name, answer.queue)
        for started in consumers:
            started.queue = answer.queue


async def reopen_channel(channel: Any, transport: Any) -> None:
    """Reopen a channel with its modes, and its consumers each with the prefetch that it had."""
    while True:  # each time with one consumer less
        await resolve(channel.attach(transport))
        raw = channel.raw
        prefetch: Prefetch = ()
        for tag, started in list(channel.consumers.items()):
            if tag not in channel.consumers:  # it was stopped meanwhile
                continue
            if not await restart_consumer(channel, raw, tag, prefetch):
                break
            prefetch = started.prefetch
        else:
            await change_prefetch(raw, prefetch, channel.prefetch)
            return


async def select_modes(channel: ChannelState, raw: Any) -> None:
    """Put a transport's channel in the modes of a channel, before that uses it.

    What another thread or task published earlier would have no confirm, or be in no transaction.
    """
    if channel.confirming:
        await resolve(raw.call(spec.ConfirmSelect()))
    if channel.transactional:
        await resolve(raw.call(spec.TxSelect()))


async def change_prefetch(raw: Any, old: Prefetch, new: Prefetch) -> None:
    """Tell the broker another prefetch, if it is another one."""
    if new == old:
        return
    if old and not old[0].global_ and (not new or new[0].global_):
        await resolve(raw.call(spec.BasicQos(0, 0, False)))
    for qos in new:
        await resolve(raw.call(qos))


async def restart_consumer(channel: Any, raw: Any, tag: str, prefetch: Prefetch) -> bool:
    """Start a consumer again on a channel that has this `prefetch` now; whether the broker took it.

    If not, the channel is closed, and its method `missed` has taken it out of `consumers`.
    """
    started = channel.consumers[tag]
    await change_prefetch(raw, prefetch, started.prefetch)
    try:
        await resolve(started.start(raw, tag))
    except ChannelException as error:
        logger.warning("could not restore the consumer of queue %r: %s", started.queue, error)
        if started.offsets and isinstance(error, NotFound):
            started.offsets.clear()
        channel.missed(tag)
        return False
    if tag not in channel.consumers:  # it was stopped meanwhile
        await stop_consumer(raw, tag, started.callback if started.no_ack else None, started.no_ack)
    return True
