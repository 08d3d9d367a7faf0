"""The channel of the blocking client.

Each AMQP method is available under two names: a short one (`ack`, `declare_queue`, `qos`), and the
one that Kombu and py-amqp use, with their argument order (`basic_ack`). Broker errors are raised as
one exception class per reply code.

Per-message methods are the transport channel's own bound methods, stored as attributes so that
calling them adds no overhead. The channel's state is in its `BlockingChannelLifecycle`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, Self, cast
from weakref import WeakValueDictionary

from minibroker.common.content_types import charset_of
from minibroker.common.interrupts import (
    hands_over_if_embedded,
    uninterruptible_if_embedded,
)
from minibroker.common.publish_roles import Handling, hand_out
from minibroker.common.signals import suppress_errors
from minibroker.wire.amqp import spec
from minibroker.wire.properties import FIELDS

from .blocking.channel_lifecycle import FAILED, BlockingChannelLifecycle
from .blocking.closing import close_without_masking
from .blocking.publisher import Publisher
from .blocking.queue_waiter import QueueWaiter
from .blocking.transactions import Transactions
from .exceptions import NotImplementedByBroker
from .lifecycle.channel import ChannelState
from .lifecycle.consumers import CancelCallback, StartedConsumer
from .lifecycle.declarations import is_durable
from .lifecycle.deliveries import DeliveryBuffer
from .lifecycle.slow_start import SlowStart
from .lifecycle.unavailable import as_unavailable
from .message import Message, ReceivedMessage, SettledMessage
from .resource import Resource
from .settings.queue_arguments import to_rabbitmq_queue_arguments
from .settings.sqs_arguments import SQS_ARGUMENTS, with_sqs_headers
from .transport.base import (
    Arguments,
    ClientChannel,
    Declared,
    Delivery,
    Listener,
)
from .transport.property_records import to_field_table
from .transport.steps import (
    TRANSPORT_ERRORS,
    ChannelIO,
    ChannelSource,
    run,
)

if TYPE_CHECKING:
    from .connection import Connection
    from .consumer import Consumer
    from .producer import Producer


class Channel:
    """An AMQP channel. Open one with `Connection.channel`.

    As in AMQP, an error closes the channel that caused it: `closed` becomes true and unacked
    messages are requeued. The next call, or the next `drain_events`, reopens the channel and
    restores its consumers, prefetch limit and confirm or transaction mode. The same state is
    restored after a reconnect. Leaving a `with` block closes the channel permanently, or returns it
    to its pool.

    A channel is thread-safe, but one channel per thread is faster.

    The `nowait` argument of the Kombu-style methods is ignored. They always wait for the broker's
    reply, so that an error is raised by the call that caused it.

    Args:
        connection: The client connection that owns the channel.
        transport: The transport connection to open the channel on.
        confirm: Enable publisher confirms.
    """

    __slots__ = (
        "__weakref__",
        "_buffers", "_client",
        "_consumers",
        "_directory_id",
        "_in_callback",
        "_lifecycle",
        "_pool",
        "_publisher",
        "_queue_waiter",
        "_send",
        "_transactions",
        "_transport",
        "ack",
        "events",
        "nack",
        "reject",
    )  # fmt: skip

    _transport: ClientChannel
    """The current transport channel, which may be closed."""
    ack: Callable[..., None]
    nack: Callable[..., None]
    reject: Callable[..., None]
    _send: Callable[[str, str, bytes, Any, bool, float | None], object]
    """Publish with a record from `_transport.properties`; in confirm mode, wait for a confirm."""

    def __init__(
        self, connection: Connection, transport: ChannelSource, confirm: bool = False
    ) -> None:
        self._client = connection
        """The connection that owns the channel, even while `connection` is falsy."""
        self._pool: Resource[Channel] | None = None
        """The pool that the channel is released to."""
        self.events: dict[str, set[Callable[..., object]]] = {"basic_return": set()}
        """Event callbacks. Each function in `events["basic_return"]` is called with `(exception,
        exchange, routing_key, message)` when the broker returns a message.
        """
        self._in_callback = False
        """Whether a consumer's callbacks are processing a message."""
        self._buffers: WeakValueDictionary[int, DeliveryBuffer[Any]] = WeakValueDictionary()
        """The prefetched messages of each `SimpleQueue`, which `recover` makes stale."""
        self._lifecycle = BlockingChannelLifecycle(self, connection._engine)
        self._publisher = Publisher(self._lifecycle, self._publish_record, self._on_state_change)
        self._transactions = Transactions(self._lifecycle, self._publisher)
        self._queue_waiter = QueueWaiter(self._lifecycle)
        self._consumers = self._lifecycle.consumers.active
        """The channel's consumers by tag. Read-only."""
        run(self._lifecycle.open(transport))
        if confirm:
            self.confirm_select()

    @property
    def connection(self) -> Connection:
        """The channel's connection.

        As in Kombu, the value is falsy once the channel is closed or its connection is lost, so
        `if message.channel.connection:` guards a late ack. It is still usable, for example to
        reconnect, and is truthy again once the channel has been restored.
        """
        is_usable = self.is_open and self._lifecycle.session.connected
        return self._client if is_usable else as_unavailable(self._client)

    @property
    def channel_id(self) -> int:
        """The channel number on its connection, starting at 1."""
        return self._transport.channel_id

    @property
    def closed(self) -> bool:
        """Whether the channel was closed by the application, or by an error and not
        yet reopened.
        """
        return self._transport.closed

    @property
    def _is_embedded(self) -> bool:
        return self._client.parameters.is_embedded

    @property
    def _transactional(self) -> bool:
        """Whether the channel is in transaction mode."""
        return self._lifecycle.transaction.enabled

    @property
    def _usable_transport(self) -> ClientChannel:
        """The transport channel, reopened first if an error has closed it."""
        return self._lifecycle.usable_transport

    # -- `ChannelFacade`

    @property
    def _is_backend(self) -> bool:
        return self._client.capabilities._is_backend

    def _open_transport(self, source: ChannelSource) -> ChannelIO:
        lifecycle = self._lifecycle
        opened: ChannelIO | None = None

        def on_error() -> None:
            lifecycle.fail(opened)

        listener = Listener(
            self._publisher.on_returned, self._queue_waiter.on_cancelled, ended=on_error
        )
        opened = cast("ChannelIO", source.channel(listener))
        return opened

    def _discard_transport(self, channel: ChannelIO) -> None:
        # Only after `close`: a `KeyboardInterrupt` must not wait for the broker's reply.
        if self._lifecycle.closed:
            with suppress_errors(*TRANSPORT_ERRORS):
                channel.close()

    def _reopen(self) -> None:
        self._client._engine.reopen(self._lifecycle.session, self._lifecycle)

    def _reopen_within(self, timeout: float | None) -> None:
        self._client._engine.reopen_within(self._lifecycle.session, self._lifecycle, timeout)

    def _reopen_and_send(
        self, exchange: str, routing_key: str, body: bytes, record: Any, mandatory: bool = False,
        timeout: float | None = None,
    ) -> object:  # fmt: skip
        self._reopen_within(timeout)
        return self._send(exchange, routing_key, body, record, mandatory, timeout)

    def _on_state_change(self) -> None:
        """Bind the per-message methods for the current state. No other code assigns them."""
        lifecycle, state = self._lifecycle, None
        while state is not lifecycle.state:  # repeat if another thread has changed it meanwhile
            state = lifecycle.state
            raw = self._transport = lifecycle.transport
            self._directory_id = raw.directory_id
            self._publisher.on_state_change()
            self._send = self._choose_send(state)
            to = self._transactions.split_of(raw) or raw
            if state is FAILED:
                self.ack = partial(self._reopen_and_call, "ack")
                self.nack = partial(self._reopen_and_call, "nack")
                self.reject = partial(self._reopen_and_call, "reject")
            elif self._transactional:
                self.ack = partial(self._transactions.settle, to.ack)
                self.nack = partial(self._transactions.settle, to.nack)
                self.reject = partial(self._transactions.settle, to.reject)
            else:
                self.ack, self.nack, self.reject = to.ack, to.nack, to.reject
        if lifecycle.consumers.missing and state is ChannelState.OPEN:
            self._queue_waiter.start()

    def _choose_send(
        self, state: ChannelState
    ) -> Callable[[str, str, bytes, Any, bool, float | None], object]:
        buffer = self._client.buffer
        if buffer is not None and not self._transactional:
            return partial(buffer.send, self._lifecycle, self._lifecycle.session)
        if state is FAILED:
            return self._reopen_and_send
        return self._transactions.send if self._transactional else self._publisher.choose_send()

    def _reopen_and_call(self, name: str, *args: Any, **named: Any) -> Any:
        self._reopen()
        return getattr(self, name)(*args, **named)

    def _on_queue_gone(self, consumer_tag: str) -> None:
        self._client.declared_entities.clear()

    def _on_consumers_ended(self, ended: dict[str, StartedConsumer], error: Exception) -> None:
        """Do nothing: in the blocking client, consumers restart with their channel."""

    def Producer(self, *args: Any, **kwargs: Any) -> Producer:  # noqa: N802 -- Kombu's name
        """Create a producer on this channel.

        Args:
            *args: Positional arguments for `Producer`, after `channel`.
            **kwargs: Keyword arguments for `Producer`.

        Returns:
            The new producer.
        """
        return self._client.Producer(self, *args, **kwargs)

    def Consumer(self, queues: Any = None, *args: Any, **kwargs: Any) -> Consumer:  # noqa: N802 -- Kombu's name
        """Create a consumer on this channel.

        Args:
            queues: The queue or queues to consume from.
            *args: Positional arguments for `Consumer`, after `queues`.
            **kwargs: Keyword arguments for `Consumer`.

        Returns:
            The new consumer, not yet started.
        """
        return self._client.Consumer(queues, self, *args, **kwargs)

    # -- declaring

    @uninterruptible_if_embedded
    def _call(self, method: spec.MethodRecord) -> Any:
        """Execute a method, and record it so that its effect is restored after a reconnect."""
        if isinstance(method, spec.QueueDeclare | spec.ExchangeDeclare) and method.passive:
            self._publisher.wait_before_probe()
        with self._lifecycle.excluding_recovery():
            raw = self._usable_transport
            try:
                reply = raw.call(method)
            except TRANSPORT_ERRORS:
                self._transactions.on_error()
                raise
            self._lifecycle.record(method, reply)
        if isinstance(method, spec.QueueDelete | spec.ExchangeDelete):
            self._client.declared_entities.clear()
        return reply

    def declare_exchange(  # noqa: PLR0913 -- the fields of exchange.declare
        self,
        name: str,
        type: str = "direct",  # noqa: A002 -- the field's name in AMQP
        *,
        passive: bool = False,
        durable: bool | None = None,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Arguments = None,
    ) -> None:
        """Create an exchange, or check that an equivalent one exists (`exchange.declare`).

        Args:
            name: The exchange name.
            type: The exchange type, such as `direct`, `topic`, `fanout` or `headers`.
            passive: Only check that the exchange exists.
            durable: Make the exchange survive a broker restart. Defaults to true unless the
                exchange is auto-delete.
            auto_delete: Delete the exchange when its last binding is removed.
            internal: Accept messages only from other exchanges, not from publishers.
            arguments: Optional arguments, such as `alternate-exchange`.

        Raises:
            NotFound: `passive` is set and the exchange does not exist.
            PreconditionFailed: The exchange exists with different properties.
        """
        durable = is_durable(durable, name, auto_delete)
        self._call(spec.ExchangeDeclare(
            name, type, passive, durable, auto_delete, internal, arguments=to_field_table(arguments)
        ))  # fmt: skip

    def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange (`exchange.delete`).

        Args:
            name: The exchange name.
            if_unused: Delete the exchange only if it has no bindings.

        Raises:
            PreconditionFailed: `if_unused` is set and the exchange has bindings.
        """
        self._call(spec.ExchangeDelete(name, if_unused))

    def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Bind one exchange to another (`exchange.bind`).

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The binding key.
            arguments: Binding arguments, for example for a headers exchange.

        Raises:
            NotFound: One of the exchanges does not exist.
        """
        table = to_field_table(arguments)
        self._call(spec.ExchangeBind(destination, source, routing_key, arguments=table))

    def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Remove a binding between two exchanges (`exchange.unbind`).

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
        """
        table = to_field_table(arguments)
        self._call(spec.ExchangeUnbind(destination, source, routing_key, arguments=table))

    def declare_queue(
        self,
        name: str = "",
        *,
        passive: bool = False,
        durable: bool | None = None,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: Arguments = None,
    ) -> Declared:
        """Create a queue, or check that an equivalent one exists (`queue.declare`).

        Args:
            name: The queue name. If it is empty, the broker generates one.
            passive: Only check that the queue exists.
            durable: Make the queue survive a broker restart. Defaults to true for a named queue
                that is neither exclusive nor auto-delete.
            exclusive: Restrict the queue to this connection, and delete it when the connection
                closes.
            auto_delete: Delete the queue when its last consumer is cancelled.
            arguments: Optional arguments, such as `x-message-ttl`.

        Returns:
            The named tuple `(queue, message_count, consumer_count)`.

        Raises:
            NotFound: `passive` is set and the queue does not exist.
            PreconditionFailed: The queue exists with different properties.
            ResourceLocked: The queue is exclusive to another connection.
        """
        durable = is_durable(durable, name, exclusive or auto_delete)
        declared: Declared = self._call(spec.QueueDeclare(
            name, passive, durable, exclusive, auto_delete, arguments=to_field_table(arguments)
        ))  # fmt: skip
        return declared

    def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Bind a queue to an exchange (`queue.bind`).

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The binding key.
            arguments: Binding arguments, for example for a headers exchange.

        Raises:
            NotFound: The queue or the exchange does not exist.
        """
        table = to_field_table(arguments)
        self._call(spec.QueueBind(queue, exchange, routing_key, arguments=table))

    def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Remove a binding between a queue and an exchange (`queue.unbind`).

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
        """
        self._call(spec.QueueUnbind(queue, exchange, routing_key, to_field_table(arguments)))

    def purge_queue(self, name: str) -> int:
        """Remove all ready messages from a queue (`queue.purge`).

        Args:
            name: The queue name.

        Returns:
            The number of messages removed.

        Raises:
            NotFound: The queue does not exist.
        """
        purged: spec.QueuePurgeOk = self._usable_transport.call(spec.QueuePurge(name))
        return purged.message_count

    @uninterruptible_if_embedded
    def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue (`queue.delete`).

        Args:
            name: The queue name.
            if_unused: Delete the queue only if it has no consumers.
            if_empty: Delete the queue only if it has no messages.

        Returns:
            The number of messages deleted with the queue.

        Raises:
            PreconditionFailed: The `if_unused` or `if_empty` condition is not met.
        """
        with self._lifecycle.session.deleting_queue(name):
            deleted: spec.QueueDeleteOk = self._call(spec.QueueDelete(name, if_unused, if_empty))
        return deleted.message_count

    # -- publishing

    def confirm_select(self, nowait: bool = False) -> None:
        """Enable publisher confirms, as the transport option `confirm_publish=True` does.

        On a data directory, `publish` then also waits until the message is on disk.

        Args:
            nowait: Ignored.
        """
        self._call(spec.ConfirmSelect())

    def publish(  # noqa: PLR0913 -- the fields of basic.publish and the two times to wait
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: dict[str, Any] | None = None,
        mandatory: bool | None = None,
        timeout: float | None = None,
        confirm_timeout: float | None = None,
    ) -> None:
        """Publish a message without serializing its body, and wait until the broker accepts it.

        Args:
            exchange: The exchange name. An empty string is the default exchange.
            routing_key: The routing key.
            body: The message body.
            properties: Message properties by their AMQP names, including `headers`.
            mandatory: Report an unroutable message as an error. By default this is true for the
                default exchange, unless the message is a reply.
            timeout: Maximum time to wait for a broker that is blocking publishers or is not
                responding, in seconds.
            confirm_timeout: Maximum time to wait for the publisher confirm, in seconds.

        Raises:
            PublisherBlocked: The broker was still blocking publishers after `timeout`.
            TimeoutError: The broker did not respond in time. The message may still be delivered.
            MessageNacked: The broker rejected the message.
            MessageReturned: A mandatory message was unroutable, and `events["basic_return"]` has no
                callback.
        """
        record = self._transport.properties(properties or {})
        self._publisher.publish(
            exchange, routing_key, body, record, mandatory, timeout, confirm_timeout
        )

    def _publish_record(  # noqa: PLR0913 -- as publish
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        record: Any,
        mandatory: bool,
        timeout: float | None,
        confirm_timeout: float | None,
    ) -> None:
        """Make one attempt at `publish`, with a properties record from `_transport.properties`."""
        if self._lifecycle.state is FAILED and self._client.buffer is None:
            self._reopen_within(timeout)
        message = exchange, routing_key, body, record, mandatory
        if confirm_timeout is None or self._client.buffer is not None or self._transactional:
            self._send(*message, timeout)
        else:
            self._publisher.send_and_wait(self._send, message, timeout, confirm_timeout)

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> None:
        """Block until the broker has confirmed the messages published on this channel.

        Other threads' batches are not included.

        Args:
            outstanding: Return as soon as at most this many messages are unconfirmed.
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Raises:
            MessageNacked: The broker has rejected a message since the last wait.
            MessageReturned: A mandatory message was unroutable and no callback handled it.
            RecoverableConnectionError: An error closed the channel before all confirms arrived.
            TimeoutError: The timeout expired first.
            ValueError: The channel has no confirms, because `confirm_publish` is false.
        """
        if self._client.buffer is not None:
            flush = partial(self._client.buffer.flush, timeout)
            self._client._engine.call_in_scope(flush, lifecycle=self._lifecycle.session)
            return
        self._publisher.wait_for_confirms(outstanding, timeout)

    # -- transactions

    def tx_select(self) -> None:
        """Put the channel in transaction mode (`tx.select`)."""
        self._transactions.select(self._call)

    @uninterruptible_if_embedded
    def tx_commit(self) -> None:
        """Commit the publishes and acknowledgements of the current transaction (`tx.commit`).

        Raises:
            ConnectionLost: Some publishes were lost in a reconnect that raised no error. The
                transaction is rolled back.
            PreconditionFailed: An error closed the channel after some of the publishes. The
                transaction is rolled back. After such an error, `tx_rollback` starts a new one.
        """
        self._transactions.end(commit=True)

    @uninterruptible_if_embedded
    def tx_rollback(self) -> None:
        """Discard the publishes and acknowledgements of the current transaction (`tx.rollback`)."""
        self._transactions.end(commit=False)

    # -- consuming

    def qos(self, prefetch_count: int, global_: bool = False, prefetch_size: int = 0) -> None:
        """Set the prefetch limit (`basic.qos`).

        Args:
            prefetch_count: The maximum number of unacked deliveries. 0 means no limit.
            global_: Apply the limit to the channel as a whole. By default it applies separately to
                each consumer that is started afterwards.
            prefetch_size: Must be 0.
        """
        self._call(spec.BasicQos(prefetch_size, prefetch_count, global_))

    @uninterruptible_if_embedded
    def recover(self, requeue: bool = True) -> None:
        """Requeue the channel's unacked messages at their original positions (`basic.recover`).

        Args:
            requeue: Must be true. RabbitMQ closes the connection otherwise.
        """
        self._usable_transport.call(spec.BasicRecover(requeue))
        for buffer in list(self._buffers.values()):
            buffer.discard_unacked()

    def consume(  # noqa: PLR0913 -- the fields of basic.consume
        self,
        queue: str,
        callback: Callable[[Delivery], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
        on_cancel: Callable[[str], object] | None = None,
    ) -> str:
        """Start a consumer that receives raw deliveries (`basic.consume`).

        Args:
            queue: The queue name.
            callback: Called from `drain_events` with each `Delivery`.
            tag: The consumer tag. If it is empty, one is generated.
            no_ack: Use auto-ack mode: the broker treats messages as acked once it delivers them.
            exclusive: Require this to be the queue's only consumer.
            arguments: Consumer arguments, such as `x-priority` or `x-stream-offset`.
            on_cancel: Called with the consumer tag if the broker cancels the consumer.

        Returns:
            The consumer tag.

        Raises:
            NotFound: The queue does not exist.
        """
        return self._consume(queue, callback, tag, no_ack, exclusive, arguments, on_cancel, None)

    @uninterruptible_if_embedded
    def _consume(  # noqa: PLR0913 -- as consume
        self, queue: str, callback: Callable[[Delivery], None], tag: str, no_ack: bool,
        exclusive: bool, arguments: Arguments, on_cancel: CancelCallback | None,
        slow_start: SlowStart | None,
    ) -> str:  # fmt: skip
        if self._directory_id and not no_ack:
            callback = partial(self._run_as_job, callback)
        consumer = self._lifecycle.new_consumer(queue, callback, no_ack, exclusive, arguments)
        if slow_start is not None:
            consumer.start_slowly(slow_start)
        with self._lifecycle.excluding_recovery():
            tag = self._lifecycle.start_consumer(self._usable_transport, consumer, tag)
            self._lifecycle.consumers.add(tag, consumer, on_cancel)
        return tag

    def _run_as_job(self, callback: Callable[[Delivery], None], delivery: Delivery) -> None:
        with Handling(self._directory_id):
            callback(delivery)

    def cancel(self, tag: str) -> None:
        """Cancel a consumer. Its unacked messages stay unacked.

        As in Kombu, messages that arrived before the broker confirmed the cancel are still passed
        to the callback. If the callback raises, or if a callback of this channel is running, the
        remaining messages are requeued before this method returns.

        Args:
            tag: The consumer tag. An unknown tag is ignored.
        """
        self._stop_consumer(tag, dispatch=not self._in_callback)

    @uninterruptible_if_embedded
    def _stop_consumer(
        self, tag: str, buffer: DeliveryBuffer[Any] | None = None, *, dispatch: bool = False
    ) -> None:
        """Cancel a consumer, and requeue its prefetched messages and those in `buffer` in order.

        With `dispatch`, or in auto-ack mode, the callback receives the prefetched messages instead.
        """
        run(self._lifecycle.cancel(tag, buffer, dispatch))

    def _stop_consumers(self) -> None:
        """Stop all consumers, so that another user of a pool can have the channel."""
        for tag in [*self._lifecycle.consumers.missing, *self._consumers]:
            self._stop_consumer(tag)

    def get(self, queue: str, no_ack: bool = False) -> Message | None:
        """Fetch one message from a queue without waiting for one to arrive (`basic.get`).

        Args:
            queue: The queue name.
            no_ack: Use auto-ack mode, so that the message needs no ack.

        Returns:
            The first ready message, or `None` if the queue is empty.

        Raises:
            NotFound: The queue does not exist.
        """
        if self._lifecycle.state is FAILED:
            self._reopen()
        try:
            fetched = self._transport.get(queue, no_ack)
        except TRANSPORT_ERRORS:
            self._transactions.on_error()
            raise
        if fetched is None:
            return None
        build = SettledMessage if no_ack else ReceivedMessage
        message = build(fetched.delivery, self)
        message._left = fetched.message_count
        if self._directory_id:
            hand_out(message)
        return message

    # -- The names used by Kombu and py-amqp. The defaults are py-amqp's too, so declared entities
    # are transient and auto-delete.

    @property
    def cancel_callbacks(self) -> dict[str, Callable[[str], object]]:
        """The consumers' `on_cancel` callbacks, by consumer tag."""
        return self._lifecycle.consumers.cancel_callbacks

    @property
    def is_open(self) -> bool:
        """Whether the channel is usable. Also true if an error closed it and it will
        be reopened.
        """
        return self._lifecycle.state is FAILED or not self._transport.closed

    def exchange_declare(  # noqa: PLR0913 -- its fields in AMQP
        self, exchange: str, type: str = "direct", passive: bool = False,  # noqa: A002 -- AMQP's
        durable: bool = False, auto_delete: bool = True, nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """Declare an exchange. This is `declare_exchange` with py-amqp's signature and defaults.

        Args:
            exchange: The exchange name.
            type: The exchange type.
            passive: Only check that the exchange exists.
            durable: Make the exchange survive a broker restart.
            auto_delete: Delete the exchange when its last binding is removed. On by default.
            nowait: Ignored.
            arguments: Optional exchange arguments.
        """
        self.declare_exchange(
            exchange, type, passive=passive, durable=durable, auto_delete=auto_delete,
            arguments=arguments,
        )  # fmt: skip

    def exchange_delete(self, exchange: str, if_unused: bool = False, nowait: bool = False) -> None:
        """Delete an exchange. This is `delete_exchange` with py-amqp's signature.

        Args:
            exchange: The exchange name.
            if_unused: Delete the exchange only if it has no bindings.
            nowait: Ignored.
        """
        self.delete_exchange(exchange, if_unused)

    def exchange_bind(
        self, destination: str, source: str = "", routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """Bind one exchange to another. This is `bind_exchange` with py-amqp's signature.

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The binding key.
            nowait: Ignored.
            arguments: Binding arguments.
        """
        self.bind_exchange(destination, source, routing_key, arguments)

    def exchange_unbind(
        self, destination: str, source: str = "", routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """Remove an exchange binding. This is `unbind_exchange` with py-amqp's signature.

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The key that the binding was created with.
            nowait: Ignored.
            arguments: The arguments that the binding was created with.
        """
        self.unbind_exchange(destination, source, routing_key, arguments)

    def queue_declare(  # noqa: PLR0913 -- its fields in AMQP
        self, queue: str = "", passive: bool = False, durable: bool = False,
        exclusive: bool = False, auto_delete: bool = True, nowait: bool = False,
        arguments: Arguments = None,
    ) -> Declared:  # fmt: skip
        """Declare a queue. This is `declare_queue` with py-amqp's signature and defaults.

        Args:
            queue: The queue name. If it is empty, the broker generates one.
            passive: Only check that the queue exists.
            durable: Make the queue survive a broker restart.
            exclusive: Restrict the queue to this connection.
            auto_delete: Delete the queue when its last consumer is cancelled. On by default.
            nowait: Ignored.
            arguments: Optional queue arguments.

        Returns:
            The named tuple `(queue, message_count, consumer_count)`.
        """
        return self.declare_queue(
            queue, passive=passive, durable=durable, exclusive=exclusive, auto_delete=auto_delete,
            arguments=arguments,
        )  # fmt: skip

    def queue_bind(
        self, queue: str, exchange: str = "", routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """Bind a queue to an exchange. This is `bind_queue` with py-amqp's signature.

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The binding key.
            nowait: Ignored.
            arguments: Binding arguments.
        """
        self.bind_queue(queue, exchange, routing_key, arguments)

    def queue_unbind(
        self, queue: str, exchange: str, routing_key: str = "", nowait: bool = False,
        arguments: Arguments = None,
    ) -> None:  # fmt: skip
        """Remove a queue binding. This is `unbind_queue` with py-amqp's signature.

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The key that the binding was created with.
            nowait: Ignored.
            arguments: The arguments that the binding was created with.
        """
        self.unbind_queue(queue, exchange, routing_key, arguments)

    def queue_purge(self, queue: str = "", nowait: bool = False) -> int:
        """Remove all ready messages from a queue. This is `purge_queue` with py-amqp's signature.

        Args:
            queue: The queue name.
            nowait: Ignored.

        Returns:
            The number of messages removed.
        """
        return self.purge_queue(queue)

    def queue_delete(
        self, queue: str = "", if_unused: bool = False, if_empty: bool = False, nowait: bool = False
    ) -> int:
        """Delete a queue. This is `delete_queue` with py-amqp's signature.

        Args:
            queue: The queue name.
            if_unused: Delete the queue only if it has no consumers.
            if_empty: Delete the queue only if it has no messages.
            nowait: Ignored.

        Returns:
            The number of messages deleted with the queue.
        """
        return self.delete_queue(queue, if_unused, if_empty)

    def prepare_queue_arguments(
        self, arguments: Mapping[str, Any] | None, **options: float | str | None
    ) -> dict[str, Any]:
        """Convert Kombu-style queue options to `x-` arguments.

        Args:
            arguments: Raw queue arguments to start from.
            **options: `expires` and `message_ttl` (in seconds), `max_length`, `max_length_bytes`,
                `max_priority`, `dead_letter_exchange` and `dead_letter_routing_key`. `None` values
                are skipped.

        Returns:
            A new dict with the raw arguments and the converted options.

        Raises:
            TypeError: An option is unknown.
        """
        return to_rabbitmq_queue_arguments(arguments, **options)

    def prepare_message(
        self, body: Any, priority: int | None = None, content_type: str | None = None,
        content_encoding: str | None = None, headers: dict[str, Any] | None = None,
        properties: Mapping[str, Any] | None = None,
    ) -> Message:  # fmt: skip
        """Build a message for `basic_publish`.

        Args:
            body: The body as `str` or `bytes`. It is not serialized.
            priority: The message priority.
            content_type: The MIME type of the body.
            content_encoding: The character encoding of the body.
            headers: Application headers.
            properties: Other AMQP properties, by name.

        Returns:
            The new message.
        """
        said = dict(properties or {})
        if priority is not None:
            said["priority"] = priority
        return Message(
            body, content_type=content_type, content_encoding=content_encoding, properties=said,
            headers=headers,
        )  # fmt: skip

    def message_to_python(self, raw_message: Message) -> Message:
        """Return the message unchanged. This method exists for Kombu compatibility.

        Args:
            raw_message: A message from `basic_get` or `basic_consume`, which needs no conversion.

        Returns:
            `raw_message`.
        """
        return raw_message

    def basic_publish(  # noqa: PLR0913 -- its fields in AMQP
        self, msg: Any, exchange: str = "", routing_key: str = "", mandatory: bool | None = None,
        immediate: bool = False, timeout: float | None = None,
        confirm_timeout: float | None = None,
    ) -> None:  # fmt: skip
        """Publish a message object. This is `publish` with py-amqp's signature.

        Args:
            msg: A message from `prepare_message`, or a py-amqp message.
            exchange: The exchange name.
            routing_key: The routing key.
            mandatory: Report an unroutable message as an error. By default this is true for the
                default exchange, unless the message is a reply.
            immediate: Must be false.
            timeout: Maximum time to wait while the broker blocks publishers, in seconds.
            confirm_timeout: Maximum time to wait for the publisher confirm, in seconds.

        Raises:
            NotImplementedError: `immediate` is true. RabbitMQ does not support it either.
        """
        if immediate:
            raise NotImplementedError("immediate=True is not supported here or by RabbitMQ")
        body, properties = _contents(msg, self._client.capabilities._is_backend)
        self.publish(exchange, routing_key, body, properties, mandatory, timeout, confirm_timeout)

    def basic_get(self, queue: str = "", no_ack: bool = False) -> Message | None:
        """Fetch one message from a queue. This is py-amqp's name for `get`.

        Args:
            queue: The queue name.
            no_ack: Use auto-ack mode, so that the message needs no ack.

        Returns:
            The first ready message, or `None` if the queue is empty.
        """
        return self.get(queue, no_ack)

    def basic_consume(  # noqa: PLR0913 -- its fields in AMQP
        self, queue: str = "", consumer_tag: str = "", no_local: bool = False,
        no_ack: bool = False, exclusive: bool = False, nowait: bool = False,
        callback: Callable[[Message], object] | None = None, arguments: Arguments = None,
        on_cancel: Callable[[str], object] | None = None,
    ) -> str:  # fmt: skip
        """Start a consumer that receives `Message` objects, with py-amqp's signature.

        Args:
            queue: The queue name.
            consumer_tag: The consumer tag. If it is empty, one is generated.
            no_local: Must be false.
            no_ack: Use auto-ack mode.
            exclusive: Require this to be the queue's only consumer.
            nowait: Ignored.
            callback: Called from `drain_events` with each message.
            arguments: Consumer arguments.
            on_cancel: Called with the consumer tag if the broker cancels the consumer.

        Returns:
            The consumer tag.

        Raises:
            NotImplementedError: `no_local` is true. RabbitMQ would ignore it.
            PrefetchRequired: A quorum queue cannot be consumed safely without a prefetch limit.
        """
        if no_local:
            raise NotImplementedError("no_local=True is not supported here or by RabbitMQ")
        slow_start = None if no_ack else self._lifecycle.plan_slow_start(queue)
        build = SettledMessage if no_ack else ReceivedMessage

        def deliver(delivery: Delivery) -> None:
            message = build(delivery, self)
            if slow_start is not None and not slow_start.is_over:
                self._before_slow_callback(slow_start, message)
            if callback is not None:
                callback(message)

        return self._consume(
            queue, deliver, consumer_tag, no_ack, exclusive, arguments, on_cancel, slow_start
        )

    @uninterruptible_if_embedded
    def _before_slow_callback(self, slow_start: SlowStart, message: ReceivedMessage) -> None:
        self._lifecycle.before_slow_callback(slow_start, message._delivery, message)

    def basic_cancel(self, consumer_tag: str, nowait: bool = False) -> None:
        """Cancel a consumer. This is `cancel` with py-amqp's signature.

        Args:
            consumer_tag: The consumer tag.
            nowait: Ignored.
        """
        self.cancel(consumer_tag)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        """Acknowledge a delivery. This is py-amqp's name for `ack`.

        Args:
            delivery_tag: The tag of the delivery.
            multiple: Also acknowledge all earlier deliveries on this channel.
        """
        self.ack(delivery_tag, multiple)

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Reject a delivery. This is py-amqp's name for `reject`.

        Args:
            delivery_tag: The tag of the delivery.
            requeue: Requeue the message instead of dead-lettering or dropping it.
        """
        self.reject(delivery_tag, requeue)

    def basic_recover(self, requeue: bool = True) -> None:
        """Requeue the channel's unacked messages. This is py-amqp's name for `recover`.

        Args:
            requeue: Must be true. RabbitMQ closes the connection otherwise.
        """
        self.recover(requeue)

    basic_recover_async = basic_recover

    def basic_qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, a_global: bool = False
    ) -> None:
        """Set the prefetch limit. This is `qos` with py-amqp's signature.

        Args:
            prefetch_size: Must be 0.
            prefetch_count: The maximum number of unacked deliveries. 0 means no limit.
            a_global: Apply the limit to the channel as a whole instead of to each consumer.
        """
        self.qos(prefetch_count, a_global, prefetch_size)

    def flow(self, active: bool) -> None:
        """Accept `channel.flow` for compatibility. Use `qos` to limit deliveries.

        Args:
            active: Must be true, which has no effect.

        Raises:
            NotImplementedByBroker: `active` is false. RabbitMQ cannot pause a channel.
        """
        if not active:
            raise NotImplementedByBroker("active=false", "channel.flow")

    # -- closing

    @uninterruptible_if_embedded
    def release(self) -> None:
        """Return the channel to its pool, or close it if it has no pool."""
        if self._pool is None:
            self.close()
        else:
            close_without_masking(partial(self._pool.release, self), self._client._handled)

    @uninterruptible_if_embedded
    def close(self) -> None:
        """Close the channel and requeue its unacked messages. Closing it again has no effect.

        Like `Connection.close`, this first waits for the confirms of `confirm_window`.
        """
        try:
            close_without_masking(self._publisher.finish, self._client._handled)
        finally:
            self._close_transport()

    def _close_transport(self) -> None:
        self._lifecycle.close()
        self._transactions.close()
        self._transport.close()

    @hands_over_if_embedded
    def __enter__(self) -> Self:
        return self

    @uninterruptible_if_embedded
    def __exit__(self, *_: object) -> None:
        """Return the channel to its pool, or close it if it has no pool."""
        self.release()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.channel_id} of {self._client!r}>"


def _contents(message: Any, can_delay: bool) -> tuple[bytes, dict[str, Any]]:
    """Return the body and the AMQP properties of a `Message` or of a py-amqp message."""
    said = dict(message.properties or {})
    headers, body = said.pop("application_headers", None), message.body
    if isinstance(message, Message):
        said["content_type"], said["content_encoding"] = (
            message.content_type, message.content_encoding
        )  # fmt: skip
        headers, body = message.headers, message._body_as_sent()
    if not said.keys().isdisjoint(SQS_ARGUMENTS):
        headers = with_sqs_headers(headers, said, can_delay)
    said["headers"] = headers or None
    if isinstance(body, str):
        encoding = said.get("content_encoding") or charset_of(said.get("content_type"))
        said["content_encoding"], body = encoding, body.encode(encoding)
    return body, {name: value for name, value in said.items() if name in FIELDS}


class ConnectionLike(Protocol):
    """A `Connection` that is passed in place of a channel, to use its default channel."""

    @property
    def default_channel(self) -> Channel:
        """The channel to use, which is opened on first access."""
        ...


def maybe_channel(channel: Channel | ConnectionLike) -> Channel:
    """The channel itself, or the default channel of a connection."""
    return channel if isinstance(channel, Channel) else channel.default_channel
