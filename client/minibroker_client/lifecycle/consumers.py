"""A channel's consumers: what is needed to restart them, and how to cancel them safely."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from minibroker.common.interrupts import interruptible
from minibroker.common.signals import is_interrupt, suppress_errors
from minibroker.wire.amqp import spec
from minibroker.wire.properties import STREAM_OFFSET

from ..exceptions import ChannelException, NotFound
from ..transport.base import RESTART_MARK, Arguments, Delivery, Listener
from ..transport.steps import (
    TRANSPORT_ERRORS,
    ChannelIO,
    MaybeAwaitable,
    SocketChannel,
    resolve,
)
from .deliveries import DeliveryBuffer
from .policy import RecoveryPolicy
from .reply_texts import is_queue_unavailable
from .slow_start import SlowStart
from .topology import Topology

if TYPE_CHECKING:
    from ..transport.stream_positions import StreamPosition

logger = logging.getLogger(__name__)
type Prefetch = tuple[spec.BasicQos, ...]
"""The `basic.qos` calls in effect: the last per-consumer limit, then any later global limit."""
type CancelCallback = Callable[[str], object]
MAX_REDECLARATIONS = 5
"""How often recovery declares an auto-delete queue or exchange again if it keeps vanishing."""
FEW_ACKS = 10
"""The number of acks in transit to a quorum queue for which a cancel does not wait."""


def has_delivery_limit(arguments: Arguments) -> bool:
    """Return whether queue arguments describe a quorum queue, which limits redeliveries.

    From RabbitMQ 4.0 the default limit is 20. Requeuing counts toward it even if the application
    never saw the message, so prefetch on such a queue must be low.
    """
    return (arguments or {}).get("x-queue-type") == "quorum"


def is_quorum(queue: spec.QueueDeclare | None) -> bool:
    """Return whether a queue is known to be a quorum queue. See `has_delivery_limit`."""
    return queue is not None and has_delivery_limit(queue.arguments)


def needs_lasting_consumer(queue: spec.QueueDeclare | None) -> bool:
    """Return whether cancelling a consumer might delete its queue or lose its place.

    That is assumed for a queue whose declaration is unknown.
    """
    if queue is None or queue.auto_delete or queue.arguments.get("x-queue-type") == "stream":
        return True
    return any(queue.arguments.get(name) for name in ("x-single-active-consumer", "x-expires"))


def describe_cancellation(*queues: str) -> str:
    """Return the text that reports the queues whose consumers the broker has cancelled."""
    listed = ", ".join(map(repr, dict.fromkeys(queues)))
    return (
        f"the broker cancelled the consumer of queue {listed}, because the queue was deleted or a "
        "message was not acked within the consumer timeout"
    )


@dataclass(slots=True, eq=False)
class StartedConsumer:
    """The arguments of a consumer, with which it can be started on any transport channel."""

    queue: str
    callback: Callable[[Delivery], None]
    no_ack: bool
    exclusive: bool
    arguments: Arguments
    prefetch: Prefetch
    """The prefetch limits that were in effect when the consumer was first started."""
    position: StreamPosition | None = None
    """Where the consumer resumes, if it reads a stream."""
    slow_start: SlowStart | None = None
    """Set if the consumer reads a quorum queue without a limit of its own."""
    restarts: int = 0
    """How often `change_limit` has restarted the consumer on the current transport channel."""
    resumes: bool = False
    """Whether it restarts after a channel error, and without `on_cancel` after a cancellation,
    even if the `RecoveryPolicy` ends other consumers.
    """
    is_unavailable: bool = False
    """Whether declaring the queue has just failed because its cluster node is down."""
    was_cancelled: bool = False
    """Whether the broker has cancelled the consumer, so that it must not recreate its queue."""
    ends_quietly: bool = False
    """Whether its end is no error: a `SimpleQueue` restarts it, or the client deleted its queue."""
    is_lost: bool = False
    """Whether the consumer has ended with its queue, and the application must be notified."""
    rejection: str = ""
    """The broker's reason for rejecting the latest restart, if it has rejected it."""
    redeclarations: int = 0
    """The number of consecutive restarts that have found its auto-delete queue missing."""

    @property
    def limit(self) -> int:
        """The maximum number of unacked deliveries, or 0 if there is no limit."""
        return next((each.prefetch_count for each in self.prefetch), 0)

    @limit.setter
    def limit(self, count: int) -> None:
        self.prefetch = (spec.BasicQos(0, count, False),) if count else ()

    def start_slowly(self, slow_start: SlowStart) -> None:
        """Take one message at a time from the next start, until `slow_start` is over."""
        self.slow_start, self.limit = slow_start, 1
        slow_start.reset()

    def broker_tag(self, tag: str) -> str:
        """Return the consumer's current tag at the broker.

        Each restart has its own. A quorum queue would otherwise count the earlier deliveries toward
        the new limit, and RabbitMQ 3.10 would close the connection.
        """
        return f"{tag}{RESTART_MARK}{self.restarts}" if self.restarts else tag

    def track_offsets(self, topology: Topology) -> None:
        """Record the position of a stream consumer from now on, because the broker does not."""
        declared = topology.queues.get(self.queue)
        is_stream = declared is not None and declared.arguments.get("x-queue-type") == "stream"
        if is_stream or STREAM_OFFSET in (self.arguments or ()):
            from ..transport.stream_positions import StreamPosition  # noqa: PLC0415 -- streams only

            self.position = StreamPosition(self.arguments, self.limit)
            self.callback = partial(self.position.record, self.callback)

    def on_queue_deleted(self) -> None:
        """Record that the queue is gone, so that its offsets no longer apply."""
        if self.position is not None:
            self.position.on_stream_deleted()

    def start(self, channel: ChannelIO, tag: str, resume: bool = False) -> MaybeAwaitable[str]:
        """Send `basic.consume`. With `resume`, a stream consumer continues from its position."""
        arguments = self.arguments
        if resume and self.position is not None:
            arguments = self.position.resume(arguments)
        return channel.consume(
            self.queue, self.callback, tag=self.broker_tag(tag), no_ack=self.no_ack,
            exclusive=self.exclusive, arguments=arguments,
        )  # fmt: skip

    async def stop(
        self,
        channel: ChannelIO,
        tag: str,
        buffer: DeliveryBuffer[Any] | None = None,
        dispatch: bool = False,
    ) -> list[int]:
        """Cancel the consumer at the broker only. See `stop_consumer`."""
        callback = self.callback if dispatch or self.no_ack else None
        return await stop_consumer(channel, self.broker_tag(tag), callback, self.no_ack, buffer)


class ConsumerScope(Protocol):
    """The connection-wide state that consumers depend on."""

    topology: Topology
    policy: RecoveryPolicy

    def is_consumed(self, queue: str) -> bool:
        """Return whether any channel of the connection has a consumer of a queue."""
        ...

    def on_consumer_lost(self, consumer: StartedConsumer) -> None:
        """Record that the broker has ended a consumer, and that no callback reports this."""


class Consumers:
    """The consumers of one channel. Each is in one of `active`, `paused` and `missing`, by tag."""

    def __init__(self, scope: ConsumerScope, on_queue_gone: Callable[[str], None]) -> None:
        """Store `on_queue_gone`, which is called with the tag of a consumer that lost its queue."""
        self._scope = scope
        self._on_queue_gone = on_queue_gone
        self.active: dict[str, StartedConsumer] = {}
        """The consumers that are running, or that restart when the channel is reopened."""
        self.paused: dict[str, StartedConsumer] = {}
        """The consumers that are cancelled at the broker until the application catches up."""
        self.missing: dict[str, StartedConsumer] = {}
        """The consumers that could not be restarted, and are waiting for their queues."""
        self.cancel_callbacks: dict[str, CancelCallback] = {}

    def add(self, tag: str, consumer: StartedConsumer, on_cancel: CancelCallback | None) -> None:
        """Record a consumer that the broker has started."""
        self.active[tag] = consumer
        if on_cancel is not None:
            self.cancel_callbacks[tag] = on_cancel

    def allow_quiet_end(self, tag: str) -> None:
        """Record that a consumer's owner restarts it, so that a cancellation is no error."""
        if (consumer := self.active.get(tag)) is not None:
            consumer.ends_quietly = True

    def __contains__(self, tag: str) -> bool:
        return tag in self.missing or tag in self.paused or tag in self.active

    def all(self) -> list[StartedConsumer]:
        """Return the active, paused and missing consumers."""
        return [*self.active.values(), *self.paused.values(), *self.missing.values()]

    def tags_of(self, queue: str) -> list[str]:
        """Return the tags of a queue's consumers."""
        consumers = self.active | self.paused | self.missing
        return [tag for tag, each in consumers.items() if each.queue == queue]

    # -- Ending

    async def cancel(
        self,
        channel: ChannelIO,
        tag: str,
        buffer: DeliveryBuffer[Any] | None,
        dispatch: bool,
        transactional: bool,
    ) -> list[int]:
        """Cancel a consumer and requeue its unread messages. Returns their delivery tags.

        With `dispatch`, or in auto-ack mode, the consumer's callback first receives the deliveries
        that arrived before the broker confirmed the cancel. See `stop_consumer` for errors.
        """
        consumer, dispatched = self.active.get(tag), 0

        def forget() -> None:
            self._forget(tag)

        if consumer is None:
            return await stop_consumer(channel, tag, None, False, buffer, forget)

        def count_and_dispatch(delivery: Delivery) -> None:
            nonlocal dispatched
            dispatched += 1
            consumer.callback(delivery)

        at_broker = consumer.broker_tag(tag)
        callback = count_and_dispatch if dispatch or consumer.no_ack else None
        socket = None if transactional else self._socket_with_lagging_acks(channel, consumer)
        probe = None
        if socket is not None and not dispatch:
            probe = await _await_acks(
                channel,
                socket,
                consumer.queue,
                lambda: bool(buffer) or socket.has_prefetched(at_broker),
            )
        try:
            return await stop_consumer(
                channel, at_broker, callback, consumer.no_ack, buffer, forget
            )
        finally:
            if socket is not None and dispatched > FEW_ACKS:
                probe = await _await_acks(channel, socket, consumer.queue, lambda: False)
            if probe is not None:
                with suppress_errors(*TRANSPORT_ERRORS):
                    await resolve(probe.close())

    def _socket_with_lagging_acks(
        self, channel: ChannelIO, consumer: StartedConsumer
    ) -> SocketChannel | None:
        """Return the socket channel if a cancel must wait for acks to reach the queue."""
        declared = self._scope.topology.queues.get(consumer.queue)
        if declared is None or not has_delivery_limit(declared.arguments) or consumer.limit == 1:
            return None
        if declared.arguments.get("x-delivery-limit") in range(consumer.limit + 1):
            return None  # the message that `_await_acks` fetches could exceed the limit
        return None if consumer.no_ack or channel.closed else channel.socket_channel

    def _forget(self, tag: str) -> None:
        """Remove a cancelled consumer, and an auto-delete queue that has no other consumer."""
        self.cancel_callbacks.pop(tag, None)
        consumer = (
            self.paused.pop(tag, None) or self.missing.pop(tag, None) or self.active.pop(tag, None)
        )
        if consumer is None:
            return
        topology = self._scope.topology
        declared = topology.queues.get(consumer.queue)
        if declared and declared.auto_delete and not self._scope.is_consumed(consumer.queue):
            topology.forget_queue(consumer.queue)

    def on_cancelled(self, tag: str) -> None:
        """Remove a consumer that the broker has cancelled, and call its `on_cancel` callback."""
        if (consumer := self.active.get(tag)) is not None:
            consumer.was_cancelled = True
            consumer.on_queue_deleted()
        self.drop(tag)
        callback = self.cancel_callbacks.pop(tag, None)
        if callback is not None:
            callback(tag)
        elif consumer is not None:
            logger.warning("%s", describe_cancellation(consumer.queue))

    def drop(self, tag: str) -> None:
        """Remove a consumer whose queue is gone. `notify_dropped` calls its `on_cancel`."""
        consumer = self.active.pop(tag, None) or self.missing.pop(tag, None)
        if consumer is not None:
            self._scope.topology.forget_queue(consumer.queue)
            consumer.is_lost = not consumer.ends_quietly
            if consumer.is_lost and tag not in self.cancel_callbacks:
                self._scope.on_consumer_lost(consumer)
        self._on_queue_gone(tag)

    def notify_dropped(self) -> None:
        """Call `on_cancel` for the consumers that `restart` has dropped.

        This is a separate step because a callback may use the connection, which must be restored.
        """
        for tag in list(self.cancel_callbacks):
            if tag not in self:
                self.on_cancelled(tag)

    def end_with_channel(self, is_final: bool) -> dict[str, StartedConsumer]:
        """Remove and return the consumers that will not restart. All others become active."""
        self.activate_all()
        ended = [tag for tag, each in self.active.items() if is_final or not each.resumes]
        return {tag: self.active.pop(tag) for tag in ended}

    # -- Pausing and restarting

    def pause(self, tag: str) -> StartedConsumer | None:
        """Mark a consumer as paused and return it, or return `None` if it cannot be paused.

        The caller must then `stop` it.
        """
        consumer = self.active.get(tag)
        if consumer is None or consumer.exclusive:
            return None
        if needs_lasting_consumer(self._scope.topology.queues.get(consumer.queue)):
            return None
        self.paused[tag] = self.active.pop(tag)
        return consumer

    def suspend(self, tag: str) -> None:
        """Let an active consumer wait for its queue."""
        if (consumer := self.active.pop(tag, None)) is not None:
            consumer.is_unavailable, self.missing[tag] = False, consumer
            logger.warning("the consumer of queue %r is waiting for its queue", consumer.queue)

    def activate(self, tag: str) -> bool:
        """Make a paused or missing consumer active. Returns `False` if it is neither any more."""
        consumer = self.paused.pop(tag, None) or self.missing.pop(tag, None)
        if consumer is not None:
            consumer.was_cancelled, self.active[tag] = False, consumer
        return consumer is not None

    def activate_all(self) -> None:
        """Make all consumers active, so that they restart when the channel is reopened."""
        for tag in [*self.missing, *self.paused]:
            self.activate(tag)

    async def restart(self, channel: ChannelIO, tag: str, prefetch: Prefetch) -> bool:
        """Start an active consumer on a transport channel whose current limits are `prefetch`.

        Returns:
            Whether the broker accepted the consumer. If it did not, it has closed the channel. The
            consumer is then missing or dropped, depending on the policy. It stays active if its
            auto-delete queue is to be declared again.
        """
        consumer = self.active[tag]
        await change_prefetch(channel, prefetch, consumer.prefetch)
        try:
            await resolve(consumer.start(channel, tag, resume=True))
        except ChannelException as error:
            self._on_rejected(tag, consumer, error)
            return False
        consumer.rejection, consumer.redeclarations = "", 0
        if tag not in self.active:  # it was cancelled during the call
            await consumer.stop(channel, tag)
        return True

    def _on_rejected(self, tag: str, consumer: StartedConsumer, error: ChannelException) -> None:
        is_unavailable = is_queue_unavailable(error)
        if isinstance(error, NotFound) and not is_unavailable:
            consumer.on_queue_deleted()
            is_auto_delete = self._scope.topology.is_auto_delete((True, consumer.queue))
            if is_auto_delete and consumer.redeclarations < MAX_REDECLARATIONS:
                consumer.redeclarations += 1
                return
        logger.warning("could not restore the consumer of queue %r: %s", consumer.queue, error)
        consumer.rejection, consumer.redeclarations = error.reply_text, 0
        if is_unavailable or self._scope.policy.waits_for_missing_queues:
            self.suspend(tag)
        else:
            self.drop(tag)


async def change_prefetch(channel: ChannelIO, old: Prefetch, new: Prefetch) -> None:
    """Send the `basic.qos` calls that change a channel's limits from `old` to `new`."""
    if new == old:
        return
    if old and not old[0].global_ and (not new or new[0].global_):
        await resolve(channel.call(spec.BasicQos(0, 0, False)))
    for qos in new:
        await resolve(channel.call(qos))


async def stop_consumer(
    channel: ChannelIO,
    tag: str,
    callback: Callable[[Delivery], object] | None,
    no_ack: bool,
    buffer: DeliveryBuffer[Any] | None,
    on_stopped: Callable[[], None] = lambda: None,
) -> list[int]:
    """Cancel a consumer at the broker, and return the tags of the deliveries that were requeued.

    A lost connection is not an error here, because it has ended the consumer too.

    Args:
        channel: The transport channel.
        tag: The consumer tag.
        callback: Receives the deliveries that arrived before the broker confirmed the cancel. With
            `None` they are requeued. If it raises, the rest are requeued before the error is
            raised.
        no_ack: Whether the consumer uses auto-ack. Its deliveries cannot be requeued, so `callback`
            receives all of them even after an error, unless it is interrupted.
        buffer: The consumer's unread messages, which are requeued too.
        on_stopped: Called once the consumer has ended. If the cancel fails it is not called, so the
            caller can try again.
    """
    try:
        arrived = deque(await resolve(channel.cancel(tag)) or ())
    except TRANSPORT_ERRORS:
        if not channel.closed:
            raise
        arrived = deque(await resolve(channel.cancel(tag)) or ())  # any auto-ack deliveries
    on_stopped()
    failure: BaseException | None = None
    while arrived and callback is not None and (no_ack or failure is None):
        try:
            _dispatch(callback, arrived.popleft())
        except BaseException as error:  # noqa: BLE001 -- raised below
            failure = error if failure is None or is_interrupt(error) else failure
            if not isinstance(error, Exception):
                break
    unread: DeliveryBuffer[Any] = DeliveryBuffer() if buffer is None else buffer
    for delivery in () if no_ack else arrived:
        unread.hold(delivery)
    requeued = await unread.requeue(channel, tag)
    if failure is not None:
        raise failure
    return requeued


@interruptible
def _dispatch(callback: Callable[[Delivery], object], delivery: Delivery) -> None:
    callback(delivery)


async def _await_acks(
    channel: ChannelIO, socket: SocketChannel, queue: str, will_requeue: Callable[[], bool]
) -> ChannelIO | None:
    """Wait until a RabbitMQ quorum queue has processed a channel's acks, by fetching behind them.

    Before a cancel, an ack in transit makes room for a delivery that RabbitMQ then requeues itself,
    ahead of the older messages that the client requeues. Those would be skipped until they reach
    the delivery limit. After a cancel, closing the channel drops the acks that are in transit.

    A fetched message counts as delivered, so a non-empty queue is only fetched from if other
    messages are requeued ahead of it. Otherwise the same message would stay first, and each cancel
    would use up one of its deliveries.

    Returns:
        The channel that was opened for the fetch. It may hold a message, so close it last.
    """
    probe = None
    # A queue with a single active consumer rejects the fetch, but also only after the acks.
    with suppress_errors(*TRANSPORT_ERRORS):
        await resolve(channel.call(spec.BasicCancel("")))  # the channel has forwarded the acks
        probe = await resolve(socket.connection.channel(Listener()))
        check = spec.QueueDeclare(queue, passive=True)
        declared: spec.QueueDeclareOk = await resolve(probe.call(check))
        if not declared.message_count or will_requeue():
            await resolve(probe.get(queue))
    return probe
