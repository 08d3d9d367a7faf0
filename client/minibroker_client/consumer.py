"""The Kombu-compatible `Consumer`."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from copy import copy
from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from minibroker.common.interrupts import uninterruptible_if_embedded
from minibroker.common.publish_roles import hand_out
from minibroker.common.signals import is_interrupt, reraise_interrupt

from .channel import Channel, maybe_channel
from .exceptions import ContentDisallowed, NotBoundError, NotImplementedByBroker, SerializationError
from .lifecycle import trace_hooks
from .lifecycle.consumers import has_delivery_limit
from .lifecycle.deliveries import DeliveryBuffer
from .lifecycle.prefetching import (
    ack_and_convert,
    should_ack_on_read,
    without_consumer_timeout,
)
from .lifecycle.slow_start import SlowStart
from .message import Message, ReceivedMessage, SettledMessage
from .queue import Queue
from .serialization import prepare_accept_content, registry
from .settings.spelling import suggest_keywords
from .transport.base import Arguments, Delivery
from .transport.declaration_scope import declaring
from .transport.steps import run

if TYPE_CHECKING:
    from .connection import Connection
    from .transport.stream_positions import StreamPosition

logger = logging.getLogger(__name__)


class Consumer:
    """A consumer of one or more queues on a channel.

    Start it with `consume` or a `with` block. Messages are then passed to the callbacks while the
    application calls `Connection.drain_events`. A consumer is not thread-safe.

    Arguments that are `None` default to the class attribute of the same name.

    Args:
        channel: A channel, or a connection whose default channel is used. With `None`, call
            `revive` before use.
        queues: The queue or queues to consume from.
        no_ack: Use auto-ack mode. Defaults to each queue's `no_ack` attribute.
        auto_declare: Declare the queues, with their exchanges and bindings, immediately. Defaults
            to true.
        callbacks: Functions called in order with `(body, message)` for each message. `body` is the
            decoded payload.
        on_decode_error: Called with `(message, error)` if a message cannot be decoded, and must
            settle it. Without it, the message is moved to `QUEUE.dead` or rejected, and then
            `drain_events` raises the error.
        on_message: Called with each undecoded message, instead of `callbacks`. If it raises the
            error of decoding `message.payload`, that is handled as above.
        accept: The content types or serializer names to decode. Any other content causes
            `ContentDisallowed`. By default, everything except pickle and YAML is decoded.
        prefetch_count: The prefetch limit. By default the channel's limit is unchanged.
        tag_prefix: A prefix for the consumer tags.

    Example:
        ```python
        from minibroker_client import Connection, Queue

        jobs = Queue("jobs")
        received = []

        def handle(body, message):
            received.append(body)
            message.ack()

        with Connection("memory://") as connection:
            connection.Producer().publish({"id": 1}, routing_key="jobs", declare=[jobs])
            with connection.Consumer(jobs, callbacks=[handle], prefetch_count=10):
                connection.drain_events(timeout=5)
        assert received == [{"id": 1}]
        ```
    """

    ContentDisallowed = ContentDisallowed

    no_ack: bool | None = None
    auto_declare: bool = True
    callbacks: list[Callable[[Any, Message], object]]
    on_message: Callable[[Message], object] | None = None
    on_decode_error: Callable[[Message, Exception], object] | None = None
    accept: set[str] | None = None
    prefetch_count: int | None = None

    _tags = count(1)  # Shared by all instances, so that tags are unique on a shared channel.
    _ends_quietly = False
    """Whether a `SimpleQueue` owns the consumer, and restarts it if the broker cancels it."""
    _pulled_from: Queue
    """The queue of the message that a `Puller` is passing to the callbacks."""
    _is_pulled = False
    """Whether a pull-style API has started the consumer, whose callback only buffers messages."""

    @suggest_keywords
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        channel: Channel | Connection | None,
        queues: Queue | Iterable[Queue] | None = None,
        no_ack: bool | None = None,
        auto_declare: bool | None = None,
        callbacks: list[Callable[[Any, Message], object]] | None = None,
        on_decode_error: Callable[[Message, Exception], object] | None = None,
        on_message: Callable[[Message], object] | None = None,
        accept: Iterable[str] | None = None,
        prefetch_count: int | None = None,
        tag_prefix: str | None = None,
    ) -> None:
        self._channel: Channel | None = None
        self._active: dict[str, tuple[str, bool]] = {}
        self._buffer: DeliveryBuffer[ReceivedMessage] = DeliveryBuffer()
        """The messages that a pull-style API has not read, and unacked undecodable ones."""
        self._ack_on_read_tags: set[str] = set()
        """The tags of consumers that emulate auto-ack by acking each message when it is read."""
        self._positions: dict[str, StreamPosition] = {}
        """The consumer's position in each of its streams."""
        self._resume_at: dict[str, StreamPosition] = {}
        """The positions of the consumers that this one replaces when it starts."""
        self._failed = False
        """Whether the `with` block is exiting because of an exception."""
        given = (queues,) if isinstance(queues, Queue) else queues or ()
        self._queues = _by_name(given)
        self.no_ack = self.no_ack if no_ack is None else no_ack
        self.auto_declare = self.auto_declare if auto_declare is None else auto_declare
        if callbacks is not None or not hasattr(self, "callbacks"):
            self.callbacks = [] if callbacks is None else callbacks
        self.on_decode_error = on_decode_error or self.on_decode_error
        self.on_message = on_message or self.on_message
        self.accept = prepare_accept_content(self.accept if accept is None else accept)
        self.prefetch_count = self.prefetch_count if prefetch_count is None else prefetch_count
        self.tag_prefix = tag_prefix or ""
        if channel is not None:
            self.revive(channel)

    @property
    def channel(self) -> Channel:
        """The consumer's channel. Raises `NotBoundError` if it has none."""
        if self._channel is None:
            raise NotBoundError("the consumer has no channel: call revive(channel) first")
        return self._channel

    @property
    def connection(self) -> Connection | None:
        """The connection of the consumer's channel, or `None` if it has no channel."""
        return None if self._channel is None else self._channel._client

    @property
    def _is_embedded(self) -> bool:
        return self._channel is not None and self._channel._is_embedded

    @property
    def queues(self) -> list[Queue]:
        """The consumer's queues, bound to its channel."""
        return list(self._queues.values())

    def revive(self, channel: Channel | Connection) -> None:
        """Move the consumer to a channel, restoring its declarations, prefetch and subscriptions.

        This has no effect if the consumer is still running on that channel, as it is after an
        automatic recovery.

        Args:
            channel: A channel, or a connection whose default channel is used.
        """
        channel = maybe_channel(channel)
        if channel is self._channel and self._is_still_consuming():
            return
        active = dict(self._active)
        # Cancel on the old channel, which may still be open or be restored later.
        self._stop_consuming()
        self._channel = channel
        self._resume_at = {name: each for name, each in self._positions.items() if name in active}
        run(channel._lifecycle.check_streams(self._resume_at))
        self._queues = _by_name(queue.bind(channel) for queue in self._queues.values())
        if self.auto_declare:
            self.declare()
        if self.prefetch_count is not None:
            self.qos(prefetch_count=self.prefetch_count)
        for name, (tag, no_ack) in active.items():
            if tag in self._ack_on_read_tags:
                self._consume_with_ack_on_read(self._queues[name])
            else:
                self._consume(self._queues[name], no_ack)

    def _is_still_consuming(self) -> bool:
        """Return whether the consumer was started and all its subscriptions are still active."""
        channel = self._channel
        for tag, _ in self._active.values():  # An explicit loop takes a third of the time of all().
            if channel is None or not (
                tag in channel._consumers or tag in channel._lifecycle.consumers
            ):
                return False
        return bool(self._active)

    def declare(self) -> None:
        """Declare the consumer's queues with their exchanges and bindings."""
        with declaring():
            for queue in self._queues.values():
                queue.declare()
        # Re-index: server-named queues now have names.
        self._queues = _by_name(self._queues.values())

    def register_callback(self, callback: Callable[[Any, Message], object]) -> None:
        """Add a message callback.

        Args:
            callback: Called with `(body, message)` for each message.
        """
        self.callbacks.append(callback)

    def add_queue(self, queue: Queue) -> Queue:
        """Add a queue, and declare it if `auto_declare` is set. Call `consume` to start on it.

        Args:
            queue: The queue to add.

        Returns:
            A copy of the queue that is bound to the consumer's channel.
        """
        queue = queue.bind(self.channel)
        if self.auto_declare:
            queue.declare()
        self._queues[queue.name] = queue
        return queue

    def consume(self, no_ack: bool | None = None) -> None:
        """Start consuming from each queue that is not already being consumed.

        Args:
            no_ack: Use auto-ack mode. Defaults to the consumer's setting, then to each queue's.

        Raises:
            PrefetchRequired: A quorum queue cannot be consumed safely without a prefetch limit.
        """
        self._is_pulled = False
        no_ack = self.no_ack if no_ack is None else no_ack
        for queue in self._queues.values():
            if not self.consuming_from(queue):
                self._consume(queue, queue.no_ack if no_ack is None else no_ack)

    @uninterruptible_if_embedded
    def _consume(self, queue: Queue, no_ack: bool, arguments: Arguments = None) -> str:
        channel, slow_start = self.channel, None
        if not (no_ack or self._is_pulled):
            slow_start = channel._lifecycle.plan_slow_start(queue.name, queue._arguments())
        receive = self._receiver(no_ack, queue, slow_start)
        if trace_hooks.tracer is not None and not self._is_pulled:
            receive = trace_hooks.tracer.trace_receiver(receive, self.channel)
        arguments = arguments or queue.consumer_arguments
        if (earlier := self._resume_at.get(queue.name)) is not None:
            arguments = earlier.hand_over(arguments)
        tag = f"{self.tag_prefix or 'ctag'}{next(self._tags)}"
        tag = channel._consume(queue.name, receive, tag, no_ack, False, arguments, None, slow_start)
        self._resume_at.pop(queue.name, None)
        if (started := self.channel._consumers.get(tag)) and started.position:
            self._positions[queue.name] = started.position
        self._active[queue.name] = tag, no_ack
        if self._ends_quietly:
            self.channel._lifecycle.consumers.allow_quiet_end(tag)
        return tag

    def _start_prefetching(self, no_ack: bool | None = None) -> None:
        """Start consuming for a pull-style API, which reads each message through `_hand_out`."""
        channel, self._is_pulled = self.channel, True
        self._ack_on_read_tags &= {tag for tag, _ in self._active.values()}
        no_ack = self.no_ack if no_ack is None else no_ack
        for queue in self._queues.values():
            if self.consuming_from(queue):
                continue
            auto_ack = queue.no_ack if no_ack is None else no_ack
            ends_with_consumer = queue.exclusive or queue.auto_delete
            if auto_ack and should_ack_on_read(
                queue.name, ends_with_consumer, channel._transactional
            ):
                self._consume_with_ack_on_read(queue)
            else:
                self._consume(queue, auto_ack)

    def _consume_with_ack_on_read(self, queue: Queue) -> None:
        """Consume with manual acks, emulating auto-ack by acking each message when it is read."""
        arguments = queue.consumer_arguments
        if has_delivery_limit(queue.queue_arguments):
            arguments = without_consumer_timeout(arguments)
        self._ack_on_read_tags.add(self._consume(queue, False, arguments))

    def _hand_out(self, message: ReceivedMessage) -> ReceivedMessage:
        """Prepare a prefetched message for the application, acking it if auto-ack is emulated."""
        if self._channel is not None and self._channel._directory_id:
            hand_out(message)
        consumer = message._delivery.consumer
        ack_on_read = consumer is not None and consumer.tag in self._ack_on_read_tags
        if ack_on_read:
            message = ack_and_convert(message, SettledMessage)
        if trace_hooks.tracer is not None:
            trace_hooks.tracer.on_received(message)
        return message

    def _receiver(  # noqa: C901 -- the hot path
        self, no_ack: bool, queue: Queue | None = None, slow_start: SlowStart | None = None
    ) -> Callable[[Delivery], None]:
        """Build the callback that the transport calls with each delivery from a queue.

        Without `queue`, the caller sets `_pulled_from` before each call.
        """
        channel = self.channel
        build = SettledMessage if no_ack else ReceivedMessage
        # Fast path: cache the content type and encoding of the last accepted message, the `accept`
        # set and registry version that allowed it, and its decoder.
        content_type: str | None = None
        encoding: str | None = None
        accept: object = None
        changes = -1
        read: Callable[[bytes], Any] | None = None

        def receive(delivery: Delivery) -> None:
            nonlocal content_type, encoding, accept, changes, read
            message = build(delivery, channel, self.accept)
            if slow_start is not None and not slow_start.is_over:
                channel._before_slow_callback(slow_start, message)
            before, channel._in_callback = channel._in_callback, True
            try:
                on_message, payload, carried = self.on_message, None, delivery.message
                try:
                    if on_message is None:
                        properties, rules = carried.properties, registry._changes
                        if (
                            properties.content_type == content_type
                            and properties.content_encoding == encoding
                            and message.accept == accept
                            and rules == changes
                            and not (properties.headers and "compression" in properties.headers)
                        ):
                            payload = carried.body
                            if read is not None:
                                payload = read(payload)
                            message.payload = payload
                        else:
                            payload = message._decode_as_sent()
                            kind, charset = properties.content_type, properties.content_encoding
                            accept, read = copy(message.accept), registry._reader(kind, charset)
                            content_type, encoding, changes = kind, charset, rules
                    elif message._decompression_failed():
                        message._reraise_error()
                except Exception as error:  # noqa: BLE001 -- reported or re-raised below
                    reraise_interrupt()
                    self._handle_decode_error(message, queue, error)
                    return
                if on_message is None:
                    self.receive(payload, message)
                    return
                try:
                    on_message(message)
                except SerializationError as error:
                    if message.acknowledged or not message._is_undecodable(error):
                        raise
                    self._handle_decode_error(message, queue, error)
            finally:
                channel._in_callback = before

        return receive

    def _handle_decode_error(
        self, message: ReceivedMessage, queue: Queue | None, error: Exception
    ) -> None:
        message._queue = (queue or self._pulled_from).name
        if self.on_decode_error is not None:
            self.on_decode_error(message, error)
            return
        try:
            settle_undecodable(message, error)
        finally:
            if not message.acknowledged:  # cancelling the consumer requeues it
                self._buffer.hold(message._delivery)
        raise error

    def receive(self, body: Any, message: Message) -> None:
        """Pass a message to each callback in order. Subclasses may override this method.

        Args:
            body: The decoded payload.
            message: The message.

        Raises:
            NotImplementedError: The consumer has no callbacks.
        """
        if not self.callbacks:
            raise NotImplementedError("the consumer has no callbacks: pass callbacks or on_message")
        for callback in self.callbacks:
            callback(body, message)

    def cancel(self) -> None:
        """Stop consuming. Messages that the callbacks have received still need to be settled.

        As in Kombu, prefetched messages are still passed to the callbacks. If a callback raises or
        cancels its own consumer, the remaining messages are requeued in order before this method
        returns.
        """
        self._stop_consuming(dispatch=self._should_dispatch_prefetched())

    close = cancel

    def cancel_by_queue(self, queue: Queue | str) -> None:
        """Stop consuming from one queue, as `cancel` does, and remove it from the consumer.

        Args:
            queue: The queue or its name. An unknown queue is ignored.
        """
        name = queue if isinstance(queue, str) else queue.name
        self._queues.pop(name, None)
        self._stop_consuming([name], dispatch=self._should_dispatch_prefetched())

    def _should_dispatch_prefetched(self) -> bool:
        """Return whether a cancel should pass prefetched messages to the callbacks."""
        has_handler = (
            self.on_message or self.callbacks or type(self).receive is not Consumer.receive
        )
        return bool(has_handler) and not (
            self._failed or self._channel is None or self._channel._in_callback
        )

    @uninterruptible_if_embedded
    def _stop_consuming(
        self, names: Iterable[str] | None = None, *, dispatch: bool = False
    ) -> None:
        """Cancel the subscriptions to the named queues, or to all queues.

        See `Channel._stop_consumer` for `dispatch`. If several cancels fail, the first error is
        raised after all have been attempted.
        """
        failed: BaseException | None = None
        for name in list(self._active if names is None else names):
            tag, no_ack = self._active.pop(name, ("", False))
            if not tag:
                continue
            try:
                self.channel._stop_consumer(tag, self._buffer, dispatch=dispatch and failed is None)
            except BaseException as error:  # noqa: BLE001 -- raised below
                failed = error if failed is None or is_interrupt(error) else failed
                if tag in self.channel._consumers:  # The cancel failed; allow another attempt.
                    self._active[name] = tag, no_ack
        if failed is not None:
            raise failed

    def consuming_from(self, queue: Queue | str) -> bool:
        """Check whether the consumer is currently consuming from a queue.

        Args:
            queue: The queue or its name.

        Returns:
            `True` if the subscription is active.
        """
        active = self._active.get(queue if isinstance(queue, str) else queue.name)
        return active is not None and active[0] in self.channel._lifecycle.consumers

    def purge(self) -> int:
        """Remove all ready messages from the consumer's queues and return the number removed."""
        return sum(queue.purge() for queue in self._queues.values())

    def flow(self, active: bool) -> None:
        """Accept `channel.flow` for compatibility. Use `qos` to limit deliveries.

        Args:
            active: Must be true, which has no effect.

        Raises:
            NotImplementedByBroker: `active` is false. RabbitMQ cannot pause a channel.
        """
        if not active:
            raise NotImplementedByBroker("active=false", "channel.flow")

    def qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False
    ) -> None:
        """Set the prefetch limit on the consumer's channel.

        Args:
            prefetch_size: Must be 0.
            prefetch_count: The maximum number of unacked messages. 0 means no limit.
            apply_global: Share the limit among all consumers on the channel. By default it applies
                separately to each consumer that is started afterwards.
        """
        self.channel.qos(prefetch_count, apply_global, prefetch_size)

    def recover(self, requeue: bool = True) -> None:
        """Requeue all unacked messages of the channel at their original positions.

        Args:
            requeue: Must be true. RabbitMQ closes the connection otherwise.
        """
        self.channel.recover(requeue)

    def __enter__(self) -> Self:
        try:
            self.consume()
        except BaseException as error:
            self.__exit__(type(error), error, None)  # Cancel the subscriptions that did start.
            raise
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Cancel the consumer. After an exception, requeue prefetched messages unprocessed."""
        self._failed = exc_val is not None
        try:
            self.cancel()
        except Exception:
            reraise_interrupt()
            if exc_val is None:
                raise
            logger.warning(
                "failed to cancel %r while handling another exception", self, exc_info=True
            )
        finally:
            self._failed = False

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.queues}>"


def settle_undecodable(message: Message, error: Exception) -> None:
    """Move a consumer's undecodable message to `QUEUE.dead`, or reject it, unless it is settled.

    Raises:
        MessageNotKept: The message could not be moved, and is still unacked.
    """
    if message.acknowledged:
        return
    if isinstance(message, ReceivedMessage) and message._queue and message.channel is not None:
        lifecycle = message.channel._lifecycle
        lifecycle.engine.keeper.settle(lifecycle, message, message._delivery, message._queue, error)
    else:  # the application has called a hook itself
        message.reject()


def _by_name(queues: Iterable[Queue]) -> dict[str | int, Queue]:
    """Index queues by name. A queue that has no name yet is indexed by its position."""
    return {queue.name or index: queue for index, queue in enumerate(queues)}
