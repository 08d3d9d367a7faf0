"""Declaring a connection's exchanges, queues and bindings again after a reconnect."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Any, TypeAlias

from minibroker.wire.amqp import spec

from ..exceptions import ChannelException, RecoverableConnectionError, ResourceLocked
from ..transport.base import Listener, name_of
from ..transport.steps import ChannelIO, ChannelSource, resolve
from .consumers import StartedConsumer
from .reply_texts import is_queue_unavailable
from .topology import Bind, Topology

logger = logging.getLogger(__name__)
Declaration: TypeAlias = spec.ExchangeDeclare | spec.QueueDeclare | Bind


class ExclusiveQueueLocked(RecoverableConnectionError):
    """The broker has not yet noticed the loss of the connection that owns an exclusive queue."""


async def restore_topology(
    topology: Topology,
    transport: ChannelSource,
    consumers: Iterable[StartedConsumer] = (),
    retry_if_locked: bool = False,
) -> None:
    """Replay the recorded declarations on a transport connection.

    A declaration that the broker now rejects is logged and skipped, for example if the queue was
    recreated with other arguments or a permission was revoked.

    Args:
        topology: The declarations. Server-named queues are renamed in it.
        transport: The new transport connection.
        consumers: The consumers that will be restarted. They follow their queues' new names.
        retry_if_locked: Raise instead of skipping an exclusive queue that is locked.

    Raises:
        ExclusiveQueueLocked: With `retry_if_locked`, another connection owns an exclusive queue.
    """
    if not (topology.exchanges or topology.queues or topology.bindings):
        return
    replay = _Replay(transport, await resolve(transport.channel(Listener())), retry_if_locked)
    exchanges, queues = list(topology.exchanges.values()), list(topology.queues.items())
    for exchange in exchanges:
        await replay.declare(exchange)
    by_queue: dict[str, list[StartedConsumer]] = {}
    for consumer in consumers:
        by_queue.setdefault(consumer.queue, []).append(consumer)
    for name, queue in queues:
        new_name = await replay.declare_queue(name, queue, by_queue.get(name, []))
        if new_name != name:
            topology.rename(name, new_name)
    for binding in topology.bindings:
        if not (isinstance(binding, spec.QueueBind) and binding.queue in replay.unavailable):
            await replay.declare(binding)
    await resolve(replay.channel.close())


class _Replay:
    """A channel for declarations, which is replaced whenever the broker rejects one."""

    def __init__(self, transport: ChannelSource, channel: ChannelIO, retry_if_locked: bool) -> None:
        self._transport = transport
        self.channel = channel
        self._retry_if_locked = retry_if_locked
        self.unavailable: set[str] = set()
        """The queues whose node is down. RabbitMQ takes up to a minute to reject a call on one."""

    async def declare(self, method: Declaration) -> Any:
        """Execute a method and return its reply, or `None` if the broker rejected it."""
        try:
            return await resolve(self.channel.call(method))
        except ChannelException as error:
            self._on_rejected(method, error)
        self.channel = await resolve(self._transport.channel(Listener()))
        return None

    def _on_rejected(self, method: Declaration, error: ChannelException) -> None:
        if isinstance(method, spec.QueueDeclare):
            if is_queue_unavailable(error):
                self.unavailable.add(method.queue)
            if method.passive:
                return
            if self._retry_if_locked and method.exclusive and isinstance(error, ResourceLocked):
                raise ExclusiveQueueLocked(
                    f"the lost connection still owns an exclusive queue: {error}"
                ) from error
        logger.warning("%s %r failed during recovery: %s", name_of(method), method[0], error)

    async def declare_queue(
        self, name: str, queue: spec.QueueDeclare, consumers: list[StartedConsumer]
    ) -> str:
        """Declare a queue, update its consumers, and return its possibly new name."""
        positions = [each.offsets for each in consumers if each.offsets]
        check = spec.QueueDeclare(name, passive=True)
        if positions and await self.declare(check) is None and name not in self.unavailable:
            for offsets in positions:  # the stream is gone, and the new one starts at offset 0
                offsets.clear()
        declared: spec.QueueDeclareOk | None = await self.declare(queue)
        for consumer in consumers:
            consumer.is_unavailable = declared is None and name in self.unavailable
        if declared is None:
            return name
        for consumer in consumers:
            consumer.queue = declared.queue
        return declared.queue
