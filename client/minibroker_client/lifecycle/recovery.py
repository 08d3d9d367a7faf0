"""Declaring a connection's exchanges, queues and bindings again after a reconnect.

The broker may notice the end of the lost connection at any point of the replay. It then deletes the
auto-delete queues of that connection's consumers, and the auto-delete exchanges that lose their
last binding, even if they have just been declared again. Only a new consumer or binding protects
them, so the declarations are repeated if that consumer or binding finds them missing.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from typing import Any

from minibroker.wire.amqp import spec

from ..exceptions import (
    ChannelException,
    NotFound,
    RecoverableConnectionError,
    RecoveryIncomplete,
    ResourceLocked,
)
from ..transport.base import Listener, name_of
from ..transport.declaration_scope import without_waiting
from ..transport.steps import ChannelIO, ChannelSource, resolve
from .consumers import MAX_REDECLARATIONS, StartedConsumer
from .reply_texts import is_queue_unavailable
from .topology import Bind, End, Topology, ends_of

logger = logging.getLogger(__name__)
type Declaration = spec.ExchangeDeclare | spec.QueueDeclare | Bind
MAX_LISTED = 10
"""The number of rejected declarations that an error message names."""


class ExclusiveQueueLocked(RecoverableConnectionError):
    """The broker has not yet noticed the loss of the connection that owns an exclusive queue."""


class Rejections:
    """The declarations that the broker has rejected since the latest reconnect."""

    def __init__(self) -> None:
        self.errors: dict[str, tuple[Declaration, ChannelException]] = {}
        """The rejections that are neither resolved nor taken, by the declaration's `repr`."""
        self.unavailable: set[str] = set()
        """The queues whose node is down. RabbitMQ takes up to a minute to reject a call on one."""

    def ends(self) -> set[End]:
        """Return the queues and exchanges of the rejections. A server-named queue is `""`."""
        return {end for method, _ in self.errors.values() for end in ends_of(method)}

    def take_error(self) -> RecoveryIncomplete | None:
        """Remove the rejections, and return an error that describes them, if there are any."""
        rejected, self.errors = list(self.errors.values()), {}
        if not rejected:
            return None
        listed = "; ".join(
            f"{name_of(method)} {method[0]!r}: {error.reply_text}"
            for method, error in rejected[:MAX_LISTED]
        )
        failure = RecoveryIncomplete(
            f"the broker rejected {len(rejected)} of the connection's earlier declarations during "
            f"recovery: {listed}"
        )
        failure.__cause__ = rejected[0][1]
        return failure


async def restore_topology(topology: Topology, transport: ChannelSource) -> None:
    """Replay an earlier program's declarations, and log those that the broker now rejects."""
    rejections = Rejections()
    await Replay(topology, transport, (), rejections).restore_all()
    if error := rejections.take_error():
        logger.warning("%s", error)


class Replay:
    """Declares recorded entities on a channel, which is replaced whenever the broker rejects one.

    Args:
        topology: The declarations. Server-named queues are renamed in it.
        transport: The transport connection.
        consumers: The connection's consumers. They follow their queues' new names.
        rejections: Receives the declarations that the broker rejects, for example if a queue was
            recreated with other arguments or a permission was revoked.
    """

    def __init__(
        self,
        topology: Topology,
        transport: ChannelSource,
        consumers: Iterable[StartedConsumer],
        rejections: Rejections,
    ) -> None:
        self._topology, self._transport, self._rejections = topology, transport, rejections
        self._consumers: dict[str, list[StartedConsumer]] = {}
        for consumer in consumers:
            self._consumers.setdefault(consumer.queue, []).append(consumer)
        self._channel: ChannelIO | None = None
        self._retry_if_locked = False
        self._vanished: set[End] = set()
        """The auto-delete queues and exchanges that a binding may have found missing."""

    async def restore_all(self, retry_if_locked: bool = False) -> None:
        """Replay all declarations on a new transport connection.

        Raises:
            ExclusiveQueueLocked: With `retry_if_locked`, another connection owns an exclusive
                queue.
        """
        self._retry_if_locked = retry_if_locked
        await self._declare_all(None)
        await self.restore(())

    async def restore_consumed(self) -> None:
        """Declare the auto-delete entities that consumers depend on again, with their bindings."""
        queues = self._auto_delete((True, name) for name in self._consumers)
        await self.restore(self._with_auto_delete_exchanges(queues) if self._consumers else ())

    async def restore(self, ends: Collection[End]) -> None:
        """Declare some queues and exchanges again, with their bindings, and close the channel."""
        if ends:
            await self._declare_all(ends)
        for _ in range(MAX_REDECLARATIONS):
            vanished, self._vanished = self._vanished, set()
            if not vanished:
                break
            await self._declare_all(self._with_auto_delete_exchanges(vanished))
        if self._channel is not None:
            await resolve(self._channel.close())

    def _auto_delete(self, ends: Iterable[End]) -> set[End]:
        return set(filter(self._topology.is_auto_delete, ends))

    def _with_auto_delete_exchanges(self, ends: set[End]) -> set[End]:
        """Add the exchanges that the deletion of any of `ends` may have taken with it."""
        return ends | self._auto_delete((False, name) for name in [*self._topology.exchanges])

    async def _declare_all(self, only: Collection[End] | None) -> None:
        topology = self._topology
        exchanges, queues = list(topology.exchanges.items()), list(topology.queues.items())
        selected = None if only is None else set(only)
        await self._remove_dead_bindings(selected or ())
        for name, exchange in exchanges:
            if selected is None or (False, name) in selected:
                await self._declare(exchange)
        for name, queue in queues:
            if selected is None:
                await self._declare_queue(name, queue)
            elif await self._needs_declaring(name, queue, selected):
                selected.add((True, await self._declare_queue(name, queue)))
        for binding in topology.bindings:
            if selected is None or not selected.isdisjoint(ends_of(binding)):
                await self._bind(binding)

    async def _remove_dead_bindings(self, ends: Collection[End]) -> None:
        """Unbind the auto-delete exchanges among `ends` that the broker has deleted.

        RabbitMQ accepts a binding while it deletes the exchange. That binding never routes, and
        declaring it again has no effect until it has been removed.
        """
        deleted: dict[End, spec.ExchangeDeclare] = {}
        for name, exchange in list(self._topology.exchanges.items()):
            is_checked = exchange.auto_delete and (False, name) in ends
            if is_checked and not await self._exists(spec.ExchangeDeclare(name, passive=True)):
                deleted[False, name] = exchange
        for binding in self._topology.bindings if deleted else ():
            if exchanges := [deleted[end] for end in ends_of(binding) if end in deleted]:
                for exchange in exchanges:  # each unbind may delete it again
                    await self._call(exchange)
                kind = (
                    spec.QueueUnbind if isinstance(binding, spec.QueueBind) else spec.ExchangeUnbind
                )
                await self._call(kind(*binding[:3], arguments=binding.arguments))

    async def _needs_declaring(self, name: str, queue: spec.QueueDeclare, ends: set[End]) -> bool:
        """Return whether a queue is in `ends`. A server-named one must also be missing."""
        is_selected = (True, name) in ends or (True, queue.queue) in ends
        return is_selected and (bool(queue.queue) or not await self._has_queue(name))

    async def _bind(self, binding: Bind) -> None:
        if isinstance(binding, spec.QueueBind) and binding.queue in self._rejections.unavailable:
            return
        if isinstance(await self._declare(binding), NotFound):
            self._vanished |= self._auto_delete(ends_of(binding))

    async def _declare_queue(self, name: str, queue: spec.QueueDeclare) -> str:
        """Declare a queue, update its consumers, and return its possibly new name."""
        consumers, unavailable = self._consumers.get(name, []), self._rejections.unavailable
        unavailable.discard(name)
        is_stream = any(each.position is not None for each in consumers)
        if is_stream and not await self._has_queue(name) and name not in unavailable:
            for consumer in consumers:
                consumer.on_queue_deleted()
        declared = await self._declare(queue)
        is_rejected = isinstance(declared, ChannelException)
        new_name: str = name if is_rejected else declared.queue
        for consumer in consumers:
            consumer.queue, consumer.is_unavailable = new_name, is_rejected and name in unavailable
        if new_name != name and name in self._topology.queues:
            self._consumers[new_name] = consumers
            self._topology.rename(name, new_name)
        return new_name

    async def _has_queue(self, name: str) -> bool:
        return await self._exists(spec.QueueDeclare(name, passive=True))

    async def _exists(self, check: spec.QueueDeclare | spec.ExchangeDeclare) -> bool:
        return not isinstance(await self._call(check), NotFound)

    async def _declare(self, method: Declaration) -> Any:
        """Execute a declaration like `_call`, and record whether the broker rejected it."""
        reply, errors = await self._call(method), self._rejections.errors
        is_locked = isinstance(reply, ResourceLocked) and self._retry_if_locked
        if is_locked and isinstance(method, spec.QueueDeclare) and method.exclusive:
            raise ExclusiveQueueLocked(
                f"the lost connection still owns an exclusive queue: {reply}"
            ) from reply
        # A queue whose node is down still exists, with its bindings.
        if isinstance(reply, ChannelException) and not is_queue_unavailable(reply):
            errors[repr(method)] = method, reply
        elif errors:
            errors.pop(repr(method), None)
        return reply

    async def _call(self, method: spec.MethodRecord) -> Any:
        """Execute a method, and return its reply or the error with which the broker rejected it."""
        if self._channel is None:
            self._channel = await resolve(self._transport.channel(Listener()))
        try:
            with without_waiting():
                return await resolve(self._channel.call(method))
        except ChannelException as error:
            self._channel = None
            if isinstance(method, spec.QueueDeclare) and is_queue_unavailable(error):
                self._rejections.unavailable.add(method.queue)
            return error
