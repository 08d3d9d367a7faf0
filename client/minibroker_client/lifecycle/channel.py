"""The states of a channel, and the steps that open it on a new transport channel.

The application keeps one channel object, while the transport channel behind it is replaced after
each error or reconnect. An event from a replaced transport channel changes nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Protocol

from minibroker.common.signals import suppress_errors
from minibroker.wire.amqp import spec

from ..exceptions import ChannelException, NotFound, RecoverableConnectionError
from ..transport.base import Arguments, Delivery
from ..transport.declaration_scope import without_waiting
from ..transport.publishes import PublishTracker
from ..transport.steps import TRANSPORT_ERRORS, ChannelIO, ChannelSource, MaybeAwaitable, resolve
from .consumers import (
    Consumers,
    ConsumerScope,
    Prefetch,
    StartedConsumer,
    change_prefetch,
    describe_cancellation,
)
from .declarations import SideChannel, describe_queue, has_default_type
from .deliveries import DeliveryBuffer
from .named_queues import redeclarations
from .reply_texts import is_queue_unavailable
from .transaction import Transaction

if TYPE_CHECKING:
    from ..transport.stream_positions import StreamPosition

logger = logging.getLogger(__name__)


class ChannelState(Enum):
    """The state of a client channel."""

    NEW = auto()
    RESTORING = auto()
    """The transport channel is open in the right modes, and consumers are being started."""
    OPEN = auto()
    FAILED = auto()
    """An error has closed the transport channel, but not its connection."""
    DISCONNECTED = auto()
    """The transport channel was lost with its connection."""
    CLOSED = auto()
    """The application has closed the channel."""


class ChannelEvent(Enum):
    """An event that may change a channel's state."""

    RESTORE = auto()
    RESTORED = auto()
    ERROR = auto()
    LOST = auto()
    CLOSE = auto()


_State, _Event = ChannelState, ChannelEvent
TRANSITIONS: dict[tuple[ChannelState, ChannelEvent], ChannelState] = {
    **{(state, _Event.RESTORE): _State.RESTORING for state in _State},
    (_State.RESTORING, _Event.RESTORED): _State.OPEN,
    (_State.RESTORING, _Event.ERROR): _State.FAILED,
    (_State.RESTORING, _Event.LOST): _State.DISCONNECTED,
    (_State.OPEN, _Event.RESTORED): _State.OPEN,  # two consumers were restarted concurrently
    (_State.OPEN, _Event.ERROR): _State.FAILED,
    (_State.OPEN, _Event.LOST): _State.DISCONNECTED,
    # Only a new transport channel leads out of these two states.
    **{
        (state, event): state
        for state in (_State.FAILED, _State.DISCONNECTED)
        for event in (_Event.RESTORED, _Event.ERROR, _Event.LOST)
    },
    **{(state, _Event.CLOSE): _State.CLOSED for state in _State},
    **{(_State.CLOSED, event): _State.CLOSED for event in _Event},
}


class ChannelFacade(Protocol):
    """The blocking or asyncio `Channel`, which provides the I/O for its lifecycle."""

    @property
    def _is_backend(self) -> bool:
        """Whether the channel leads to a backend such as Redis, and not to a broker."""
        ...

    def _open_transport(self, source: ChannelSource) -> MaybeAwaitable[ChannelIO]:
        """Open a transport channel whose listener reports to the lifecycle."""
        ...

    def _discard_transport(self, channel: ChannelIO) -> None:
        """Close a transport channel that will not be used, without raising its errors."""

    def _reopen(self) -> MaybeAwaitable[None]:
        """Run `ChannelLifecycle.reopen`, or wait for the thread or task that is running it."""
        ...

    def _on_state_change(self) -> None:
        """Update anything that is derived from the state, the modes or the transport channel."""

    def _on_queue_gone(self, consumer_tag: str) -> None:
        """Clean up after a consumer whose queue has probably been deleted."""

    def _on_consumers_ended(self, ended: dict[str, StartedConsumer], error: Exception) -> None:
        """Notify the application that `error` has ended consumers, and restart the others."""


class ChannelScope(ConsumerScope, Protocol):
    """The part of `ConnectionLifecycle` that a channel uses."""

    def track(self, channel: ChannelLifecycle) -> None:
        """Restore a channel after each reconnect."""

    def untrack(self, channel: ChannelLifecycle) -> None:
        """Stop restoring a channel."""

    def on_consumers_interrupted(self) -> None:
        """Record that a failed channel has consumers to restart."""

    async def restore_consumed_queues(self, source: ChannelSource) -> None:
        """Declare the auto-delete entities that consumers depend on again, with their bindings."""


class ChannelLifecycle:
    """The state of one client channel, across all of its transport channels.

    The caller must not open or reopen a channel in two threads at once. Any thread may report an
    error or close the channel.
    """

    transport: ChannelIO
    """The current transport channel, which may be closed. It is set when the state leaves `NEW`."""
    source: ChannelSource
    """The transport connection that `transport` was opened on."""
    publishes: PublishTracker
    """The publishes on `transport`."""

    def __init__(self, facade: ChannelFacade, scope: ChannelScope, confirming: bool) -> None:
        self.facade = facade
        self._scope = scope
        self.state = ChannelState.NEW
        self.closed = False
        """Whether `close` was called. Unlike `state`, no concurrent event can overwrite it."""
        self.confirming = confirming
        self.prefetch: Prefetch = ()
        self.transaction = Transaction()
        self.consumers = Consumers(scope, facade._on_queue_gone)
        self._last_lost_tag = 0
        """The highest delivery tag of the earlier transport channels."""

    @property
    def is_backend(self) -> bool:
        """Whether the channel leads to a backend such as Redis, and not to a broker."""
        return self.facade._is_backend

    def holds(self, delivery: Delivery) -> bool:
        """Return whether the transport channel of a delivery is still open."""
        return delivery.tag > self._last_lost_tag and not self.transport.closed

    def _handle(self, event: ChannelEvent) -> None:
        self.state = TRANSITIONS[self.state, event]
        if self.closed:  # `close` may have run between reading and writing the state
            self.state = ChannelState.CLOSED
        self.facade._on_state_change()

    # -- Opening

    async def open(self, source: ChannelSource) -> None:
        """Open the channel for the first time."""
        await self.attach(source)
        self._finish_restoring()

    async def attach(self, source: ChannelSource) -> None:
        """Replace the transport channel with a new one in the same modes, without consumers.

        Delivery tags continue from those of the old transport channel, so that a late ack raises
        `LeaseLost` instead of settling another message.
        """
        is_replacement = self.state is not ChannelState.NEW
        channel = await resolve(self.facade._open_transport(source))
        try:
            if is_replacement:
                await resolve(channel.continue_delivery_tags(self.transport))
            # Other threads and tasks must not use it yet: they would publish in the wrong mode.
            if self.confirming:
                await resolve(channel.call(spec.ConfirmSelect()))
            if self.transaction.enabled:
                await resolve(channel.call(spec.TxSelect()))
        except BaseException:
            self.facade._discard_transport(channel)
            raise
        if self.closed:
            self.facade._discard_transport(channel)
            return
        publishes = channel.publish_tracker
        if is_replacement:
            publishes.take_over(self.publishes)
            self._last_lost_tag = self.transport.highest_tag
        self.transport, self.source, self.publishes = channel, source, publishes
        self._scope.track(self)
        self._handle(ChannelEvent.RESTORE)
        if self.closed:  # `close` ran since the check above, and may have closed only the old one
            self._scope.untrack(self)
            self.facade._discard_transport(channel)

    async def reopen(self, source: ChannelSource) -> None:
        """Restore the channel's modes, prefetch limits and consumers on a new transport channel."""
        try:
            while not self.closed:  # each repetition uses up a consumer or a redeclaration
                await self.attach(source)
                if await self._restart_consumers():
                    break
                # The rejection has closed the channel, which deletes its auto-delete queues too.
                await self._scope.restore_consumed_queues(source)
        except TRANSPORT_ERRORS:
            if not self.closed:
                raise
        self._finish_restoring()

    async def _restart_consumers(self) -> bool:
        """Start each consumer with its own prefetch limit. Returns `False` if one was rejected."""
        channel, active = self.transport, self.consumers.active
        prefetch: Prefetch = ()
        for tag, consumer in list(active.items()):
            if tag not in active:  # it was cancelled in the meantime
                continue
            if consumer.is_unavailable:
                self.consumers.suspend(tag)
                continue
            consumer.restarts = 0
            if consumer.slow_start is not None:
                consumer.start_slowly(consumer.slow_start)
            if not await self.consumers.restart(channel, tag, prefetch):
                return False
            prefetch = consumer.prefetch
        await change_prefetch(channel, prefetch, self.prefetch)
        return True

    def _finish_restoring(self) -> None:
        self._handle(ChannelEvent.RESTORED)
        channel = self.transport
        if channel.closed and not channel.lost and not self.closed:
            self._handle(ChannelEvent.ERROR)
            self._interrupt_consumers()

    # -- Errors, losses and closing

    def fail(self, channel: ChannelIO | None, error: Exception | None = None) -> bool:
        """Record that an error has closed a transport channel.

        Returns:
            Whether the error needs no further report, because the application has been notified or
            because the error belongs to a restoration or to a replaced transport channel.
        """
        if self.state is ChannelState.NEW or channel is not self.transport:
            return True
        was_open = self.state is ChannelState.OPEN
        self._handle(ChannelEvent.ERROR)
        if not was_open and self._scope.policy.errors_end_consumers:
            return True
        return self._interrupt_consumers(error)

    def _interrupt_consumers(self, error: Exception | None = None) -> bool:
        """End the consumers or schedule their restart. Returns whether any had an `on_cancel`."""
        if not self._scope.policy.errors_end_consumers:
            if self.consumers.active and not self.closed:
                self._scope.on_consumers_interrupted()
            return False
        ended = self.consumers.end_with_channel(self.closed)
        if not self.consumers.active:
            self._scope.untrack(self)
        is_reported = not self.consumers.cancel_callbacks.keys().isdisjoint(ended)
        error = error or RecoverableConnectionError("the channel is closed")
        self.facade._on_consumers_ended(ended, error)
        return is_reported

    def on_late_consumer(self, error: Exception | None) -> None:
        """End or restart a consumer that was added after `error` had closed the channel."""
        if not self.closed:
            self._scope.track(self)
        self._interrupt_consumers(error)

    def notice_loss(self) -> None:
        """Enter `DISCONNECTED` if the transport channel was lost with its connection."""
        if self.transport.lost:
            self.consumers.activate_all()
            self._handle(ChannelEvent.LOST)

    def needs_reopening(self) -> bool:
        """Return whether an error or a connection loss has closed the transport channel."""
        self.notice_loss()
        return self.state in {ChannelState.FAILED, ChannelState.DISCONNECTED}

    def close(self) -> None:
        """End the lifecycle. The caller must then close `transport`."""
        if not self.closed:
            self.closed = True
            self._scope.untrack(self)
            self._handle(ChannelEvent.CLOSE)
            self._interrupt_consumers()

    # -- Modes and limits

    def record(self, method: spec.MethodRecord, reply: Any = None) -> None:
        """Record a method that the broker has accepted, so that its effect can be restored."""
        match method:
            case spec.ConfirmSelect():
                self.confirming = True
                self.facade._on_state_change()
            case spec.TxSelect():
                self.transaction.enable()
                self.facade._on_state_change()
            case spec.BasicQos():  # a per-consumer limit ends a global one, but not the reverse
                kept = [each for each in self.prefetch if method.global_ and not each.global_]
                self.prefetch = *kept, method
            case _:
                self._scope.topology.record(method, reply)

    # -- Consumers

    def new_consumer(  # noqa: PLR0913 -- the fields of basic.consume
        self,
        queue: str,
        callback: Callable[[Delivery], None],
        no_ack: bool,
        exclusive: bool,
        arguments: Arguments,
        prefetch: Prefetch | None = None,
        *,
        resumes: bool = False,
    ) -> StartedConsumer:
        """Describe a consumer, by default with the channel's current prefetch limits."""
        limits = self.prefetch if prefetch is None else prefetch
        consumer = StartedConsumer(
            queue, callback, no_ack, exclusive, arguments, limits, resumes=resumes
        )
        consumer.track_offsets(self._scope.topology)
        return consumer

    async def cancel(
        self, tag: str, buffer: DeliveryBuffer[Any] | None = None, dispatch: bool = False
    ) -> None:
        """Cancel a consumer and requeue its unread messages. See `Consumers.cancel`."""
        transaction = self.transaction
        transaction.record_requeue(
            await self.consumers.cancel(self.transport, tag, buffer, dispatch, transaction.enabled)
        )

    async def undo_consume(
        self, consumer: StartedConsumer, tag: str, buffer: DeliveryBuffer[Any]
    ) -> None:
        """Stop a consumer that the broker started after the application had stopped waiting."""
        self.transaction.record_requeue(await consumer.stop(self.transport, tag, buffer))

    async def undo_get(self, delivery: Delivery) -> None:
        """Requeue a message that was fetched after the application had stopped waiting."""
        buffer: DeliveryBuffer[Any] = DeliveryBuffer()
        buffer.hold(delivery)
        self.transaction.record_requeue(await buffer.requeue(self.transport))

    async def resume_consumer(self, tag: str) -> None:
        """Restart a paused consumer, or cancel it if its queue has been deleted."""
        consumer = self.consumers.paused.get(tag)
        if consumer is None:
            return
        error = None
        with suppress_errors(*TRANSPORT_ERRORS):  # the consumer must not stay paused
            error = await self.rejection_of(spec.QueueDeclare(consumer.queue, passive=True))
        if not self.consumers.activate(tag):  # it was cancelled or lost in the meantime
            return
        if error is None:
            await self.restart_consumer(tag)
        elif is_queue_unavailable(error):
            self.suspend_consumer(tag)
        else:
            self.on_cancelled(tag)

    def on_cancelled(self, tag: str) -> None:
        """End a consumer that the broker has cancelled, or let it wait for its queue."""
        consumer = self.consumers.active.get(tag)
        if consumer is not None and self.outlives_its_queue(tag, consumer):
            logger.warning("%s", describe_cancellation(consumer.queue))
            consumer.on_queue_deleted()
            self.suspend_consumer(tag)
        else:
            self.consumers.on_cancelled(tag)

    def outlives_its_queue(self, tag: str, consumer: StartedConsumer) -> bool:
        """Return whether a cancelled consumer declares its queue again, or waits for it."""
        declared = self.declaration_of(consumer.queue)
        is_handled = consumer.ends_quietly or tag in self.consumers.cancel_callbacks
        return consumer.resumes and not is_handled and (declared is None or bool(declared.queue))

    def suspend_consumer(self, tag: str) -> None:
        """Let a consumer that has stopped at the broker wait for its queue."""
        self.consumers.suspend(tag)
        self.facade._on_state_change()

    async def rejection_of(self, *methods: spec.MethodRecord) -> ChannelException | None:
        """Execute methods on a separate channel, and return the error if the broker rejects one."""
        try:
            async with SideChannel(self.source) as channel:
                for method in methods:
                    await channel.call(method)
        except ChannelException as error:
            return error
        return None

    def declaration_of(self, queue: str) -> spec.QueueDeclare | None:
        """Return the connection's own declaration of a queue."""
        return self._scope.topology.queues.get(queue)

    async def describe(self, queue: str, min_length: int = 0) -> spec.QueueDeclare | None:
        """Return a queue's declaration, with its type if the virtual host's default applies.

        The broker logs each wrong guess about a queue that the connection has not declared. The
        result for such a queue is therefore `None` unless it has `min_length` messages.
        """
        topology = self._scope.topology
        declared = topology.described.get(queue) or topology.queues.get(queue)
        if self.is_backend or (declared is not None and not has_default_type(declared)):
            return declared
        async with SideChannel(self.source) as channel:
            if declared is None:
                return await describe_queue(channel, queue, {}, min_length)
            described = await describe_queue(channel, queue, dict(declared.arguments))
        if described is not None:
            topology.described[queue] = described
        return described or declared

    async def check_streams(self, positions: dict[str, StreamPosition]) -> None:
        """Reset the positions in deleted streams. Call this before declaring the streams again."""
        for name, position in positions.items():
            error = await self.rejection_of(spec.QueueDeclare(name, passive=True))
            if isinstance(error, NotFound) and not is_queue_unavailable(error):
                position.on_stream_deleted()

    def can_declare_again(self, exchange: str, routing_key: str) -> bool:
        """Return whether the application has described the queue of a returned message."""
        return bool(redeclarations(self._scope.topology, exchange, routing_key))

    async def declare_again(self, exchange: str, routing_key: str) -> bool:
        """Recreate the missing queue of a returned message, and return whether that succeeded."""
        methods = redeclarations(self._scope.topology, exchange, routing_key)
        with without_waiting():
            return bool(methods) and await self.rejection_of(*methods) is None

    async def restart_consumer(self, tag: str) -> None:
        """Start a consumer that has just become active again."""
        channel, consumer = self.transport, self.consumers.active.get(tag)
        if consumer is None:
            return
        if channel.closed:  # it restarts with the channel, if at all
            self._scope.on_consumers_interrupted()
            return
        self._handle(ChannelEvent.RESTORE)  # so that an error does not end the other consumers
        try:
            if await self.consumers.restart(channel, tag, self.prefetch):
                await change_prefetch(channel, consumer.prefetch, self.prefetch)
            else:
                await resolve(self.facade._reopen())
        finally:
            self._finish_restoring()
