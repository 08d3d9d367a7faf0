"""The channel of the asyncio client, with the same operations as `minibroker_client.Channel`.

Methods that need a reply from the broker are coroutines. `ack`, `nack` and `reject` are plain
methods.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from functools import partial
from inspect import isawaitable
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Self, cast

from minibroker.common.interrupts import interruptible, uninterruptible_if_embedded
from minibroker.common.publish_roles import hand_out
from minibroker.wire.amqp import spec

from ..exceptions import (
    AMQPError,
    MessageReturned,
    PublisherBlocked,
    PublisherRefused,
    RecoverableConnectionError,
)
from ..exchange import Exchange as ExchangeDefinition
from ..lifecycle import trace_hooks
from ..lifecycle.channel import ChannelLifecycle, ChannelState
from ..lifecycle.consumers import CancelCallback, StartedConsumer
from ..lifecycle.declarations import is_durable
from ..lifecycle.named_queues import declared_destination, requires_queue
from ..lifecycle.pulling import has_limit
from ..lifecycle.slow_start import SlowStart
from ..lifecycle.unavailable import as_unavailable
from ..message import returned_error
from ..queue import Queue as QueueDefinition
from ..transport import get_transport
from ..transport.base import (
    Arguments,
    Declared,
    Delivery,
    Fetched,
    Listener,
    LocalChannel,
    PropertyValues,
    Returned,
)
from ..transport.method_fields import body_bytes
from ..transport.property_records import to_field_table
from ..transport.publishes import default_mandatory, nack_error
from ..transport.steps import ChannelIO, ChannelSource, MaybeAwaitable, resolve
from .async_message import IncomingMessage, SettledIncomingMessage
from .async_producer import Exchange
from .async_queue import Queue, QueueIterator
from .backlog import Backlog
from .callbacks import plan_callback
from .definitions import declare_exchange, declare_queue
from .publish_gate import Content, PublishGate
from .publish_timeout import PublishTimeout
from .resuming import Resumer
from .shells import AsyncShell

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from .async_connection import Connection

ERRORS = (AMQPError, OSError)
CONNECTION_ERRORS = (RecoverableConnectionError, OSError)
"""The errors of a call whose connection is lost or cannot be established."""


class Channel:
    """An AMQP channel for asyncio. Open one with `Connection.channel`.

    Use it in `async with` to close it. As in AMQP, an error closes the channel that caused it.

    If the connection uses `recover`, the channel is restored after a reconnect with its consumers,
    prefetch limit and confirm mode, and calls wait until that is done. A channel that an error has
    closed is then also reopened with its callback consumers, while its iterators raise the error.
    A publish in confirm mode reopens it even without `recover`, unless it had consumers.

    Args:
        connection: The connection that owns the channel.
        confirm: Enable publisher confirms.
    """

    _transport: ChannelIO
    """The current transport channel, which may be closed."""
    _shell: AsyncShell[ChannelIO]
    """The shell that `_transport` was opened on."""
    _settled: Awaitable[None]
    """Completes when the acks and rejects on `_transport` have; see `AsyncShell.settled`."""

    def __init__(self, connection: Connection, confirm: bool) -> None:
        self._client = connection
        """The connection that owns the channel, even while `connection` is falsy."""
        self._lifecycle = ChannelLifecycle(self, connection._lifecycle, confirm)
        """The channel's state, modes and consumers."""
        self.on_return: Callable[[MessageReturned], object] | None = None
        """A callback for unroutable mandatory messages. If it is set, it receives the
        `MessageReturned` error and `publish` does not raise it.
        """
        self.iterators: set[QueueIterator] = set()
        self._backlogs: dict[str, Backlog] = {}
        """The backlogs of the consumers with callbacks, by tag."""
        self._changing_prefetch = asyncio.Lock()
        """Held by `qos`, and while a consumer starts with a temporary prefetch limit."""
        self._gate = PublishGate()
        self._has_lost_consumers = False
        """Whether an error has ended consumers, which a publish must not hide by reopening."""
        self._for_one_publish = False
        """Whether the channel was opened for one publish, so that any error belongs to it."""
        self._resumer = Resumer(self)
        self._settled_through = 0
        """The delivery tag up to which `multiple` or `recover` has settled all messages."""
        self._reopening: asyncio.Task[None] | None = None
        self._end_reason: Exception | None = None
        """The error that ended the consumers, if the channel or its connection has failed."""

    async def _open(self) -> None:
        """Open the channel for the first time."""
        await self._lifecycle.open(self._client._shell)

    @property
    def connection(self) -> Connection:
        """The channel's connection. The value is falsy while the channel is `closed`."""
        return as_unavailable(self._client) if self._transport.closed else self._client

    @property
    def closed(self) -> bool:
        """Whether the channel has been closed, by the application or by the broker."""
        return self._transport.closed

    @property
    def is_closed(self) -> bool:
        """Whether the channel has been closed. This is aio-pika's name for `closed`."""
        return self.closed

    @property
    def _is_embedded(self) -> bool:
        return self._client._is_embedded

    @property
    def _confirming(self) -> bool:
        """Whether the channel is in confirm mode."""
        return self._lifecycle.confirming

    @property
    def _transactional(self) -> bool:
        """Whether the channel is in transaction mode."""
        return self._lifecycle.transaction.enabled

    # -- `ChannelFacade`

    @property
    def _is_backend(self) -> bool:
        return self._shell.is_backend

    async def _open_transport(self, source: ChannelSource) -> ChannelIO:
        lifecycle = self._lifecycle
        opened: ChannelIO | None = None
        listener = Listener(
            self._on_returned,
            self._resumer.on_cancelled,
            closed=lambda error: lifecycle.fail(opened, error),
        )
        opened = await self._client.undoing.claim(source.channel(listener), _close)
        return opened

    def _discard_transport(self, channel: ChannelIO) -> None:
        self._client.undoing.undo(_close(channel))

    async def _reopen(self) -> None:
        connection, shell = self._client, self._client._shell
        if self._reopening is None or self._reopening.done():
            self._reopening = connection.undoing.start(self._lifecycle.reopen(shell))
        try:
            await connection.undoing.end_of(self._reopening)
        except CONNECTION_ERRORS:
            if not shell.closed:  # the connection may have been restored already
                raise

    def _on_state_change(self) -> None:
        lifecycle = self._lifecycle
        self._transport = lifecycle.transport
        self._gate.kinds.clear()
        self._directory_id = self._transport.directory_id
        self._shell = cast("AsyncShell[ChannelIO]", lifecycle.source)
        self._settled = self._shell.settled(self._transport)
        is_immediate = self._shell.confirms_at_once(self._transport)
        self._has_late_confirms = lifecycle.confirming and not is_immediate
        capabilities = get_transport(self._client._urls[0].transport).capabilities
        is_answered = lifecycle.confirming or lifecycle.transaction.enabled
        self._default_mandatory = is_answered and default_mandatory(capabilities)
        self._resumer.await_missing_queues()

    def _on_queue_gone(self, consumer_tag: str) -> None:
        if not self._backlogs.get(consumer_tag):  # otherwise `cancel` can still requeue messages
            self._backlogs.pop(consumer_tag, None)

    def _on_consumers_ended(self, ended: dict[str, StartedConsumer], error: Exception) -> None:
        consumers = self._lifecycle.consumers
        self._has_lost_consumers |= bool(ended or self.iterators)
        self._interrupt(error)
        for tag, consumer in ended.items():
            self._backlogs.pop(tag, None)
            if (on_cancel := consumers.cancel_callbacks.pop(tag, None)) is not None:
                self._client._loop.call_soon(on_cancel, tag)
            elif not self._lifecycle.closed:
                self._client._lifecycle.on_channel_failed(consumer.queue, error)
        if consumers.active:
            self._resumer.reopen_soon(error)

    def _interrupt(self, error: Exception | None) -> None:
        """Discard prefetched messages after the transport channel has ended.

        With an `error`, the consumers will not be restored, and iterators raise the error.
        """
        self._end_reason = self._end_reason or error
        self._resumer.stop()
        self._lifecycle.notice_loss()
        for backlog in self._backlogs.values():
            backlog.discard_unacked()
        for iterator in list(self.iterators):  # garbage collection can shrink the set at any time
            iterator._interrupt(error)

    def _on_error(self, raw: ChannelIO, error: Exception) -> bool:
        """Fail the channel if `error` has closed `raw`. Returns whether the error is handled."""
        return raw.closed and not raw.lost and self._lifecycle.fail(raw, error)

    # -- calling

    @uninterruptible_if_embedded
    async def _call(self, method: spec.MethodRecord) -> Any:
        """Execute a method, and record it so that its effect is restored after a reconnect."""
        reply = await self._request(lambda raw: raw.call(method))
        self._lifecycle.record(method, reply)
        return reply

    async def _request[T](
        self,
        send: Callable[[ChannelIO], MaybeAwaitable[T]],
        undo: Callable[[T], Coroutine[Any, Any, object]] | None = None,
    ) -> T:
        """Call `send` with the transport channel, and again after each reconnect.

        If the calling task is cancelled, `undo` receives the reply when it arrives.
        """
        connection = self._client
        while True:
            raw = self._transport
            if (
                raw.closed
                or connection.undoing.tasks
                or asyncio._get_running_loop() is not connection._loop
            ):
                raw = await self._ready()
            try:
                reply = send(raw)
                # An in-process broker makes a call wait only after a failed write.
                if self._shell.is_synchronous and type(reply) is not CoroutineType:
                    return cast("T", reply)
                if undo is None:
                    return await cast("Awaitable[T]", reply)
                return await connection.undoing.claim(reply, undo)
            except ERRORS as error:
                self._on_error(raw, error)
                if not self._will_recover(raw, error):
                    raise

    async def _ready(self, reopen: bool = False) -> ChannelIO:
        """Return the transport channel, after restoring or reopening it if that is possible.

        With `reopen`, a channel that an error has closed is reopened even without `recover`.
        """
        connection = self._client
        connection._check_loop()
        if connection.undoing.tasks:
            await connection.undoing.finished()
        while self._transport.closed and not self._lifecycle.closed:
            if not (connection.recovers or (reopen and connection.connected)):
                break
            await connection._available()
            if self._transport.closed:
                await self._reopen()
        return self._transport

    def _will_recover(self, raw: ChannelIO, error: Exception) -> bool:
        """Return whether a call failed because of a connection loss that will be recovered."""
        return (
            self._client.recovers
            and raw.lost
            and not self._lifecycle.closed
            and isinstance(error, CONNECTION_ERRORS)
        )

    # -- declaring

    async def declare_queue(
        self,
        name: str | QueueDefinition = "",
        *,
        passive: bool = False,
        durable: bool | None = None,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: Arguments = None,
    ) -> Queue:
        """Create a queue, or check that an equivalent one exists.

        Args:
            name: The queue name. If it is empty, the broker generates one. Or, as the only
                argument, a `minibroker_client.Queue` to declare with its exchanges and bindings.
            passive: Only check that the queue exists.
            durable: Make the queue survive a broker restart. Defaults to true for a named queue
                that is neither exclusive nor auto-delete.
            exclusive: Restrict the queue to this connection, and delete it when the connection
                closes.
            auto_delete: Delete the queue when its last consumer is cancelled.
            arguments: Optional arguments, such as `x-message-ttl`.

        Returns:
            A `Queue` to bind, consume from or iterate over.

        Raises:
            NotFound: `passive` is set and the queue does not exist.
            PreconditionFailed: The queue exists with different properties.
            ResourceLocked: The queue is exclusive to another connection.
        """
        if isinstance(name, QueueDefinition):
            options = durable is not None, passive, exclusive, auto_delete, arguments
            return await declare_queue(self, name, any(options))
        durable = is_durable(durable, name, exclusive or auto_delete)
        declared: Declared = await self._call(spec.QueueDeclare(
            name, passive, durable, exclusive, auto_delete, arguments=to_field_table(arguments)
        ))  # fmt: skip
        return Queue(self, declared)

    async def declare_exchange(  # noqa: PLR0913 -- the fields of exchange.declare
        self,
        name: str | ExchangeDefinition,
        type: str = "direct",  # noqa: A002 -- the field's name in AMQP
        *,
        passive: bool = False,
        durable: bool | None = None,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Arguments = None,
    ) -> Exchange:
        """Create an exchange, or check that an equivalent one exists.

        Args:
            name: The exchange name. Or, as the only argument, a `minibroker_client.Exchange`.
            type: The exchange type, such as `direct`, `topic`, `fanout` or `headers`.
            passive: Only check that the exchange exists.
            durable: Make the exchange survive a broker restart. Defaults to true unless the
                exchange is auto-delete.
            auto_delete: Delete the exchange when its last binding is removed.
            internal: Accept messages only from other exchanges, not from publishers.
            arguments: Optional arguments, such as `alternate-exchange`.

        Returns:
            An `Exchange` to publish to.

        Raises:
            NotFound: `passive` is set and the exchange does not exist.
            PreconditionFailed: The exchange exists with different properties.
        """
        if isinstance(name, ExchangeDefinition):
            flags = type != "direct", durable is not None, passive, auto_delete, internal
            return await declare_exchange(self, name, any(flags) or bool(arguments))
        durable = is_durable(durable, name, auto_delete)
        await self._call(spec.ExchangeDeclare(
            name, type, passive, durable, auto_delete, internal, arguments=to_field_table(arguments)
        ))  # fmt: skip
        return Exchange(self, name)

    async def get_queue(self, name: str) -> Queue:
        """Return an existing queue, as `declare_queue(name, passive=True)` does.

        Args:
            name: The queue name.

        Raises:
            NotFound: The queue does not exist.
        """
        return await self.declare_queue(name, passive=True)

    async def get_exchange(self, name: str) -> Exchange:
        """Return an existing exchange, as `declare_exchange(name, passive=True)` does.

        Args:
            name: The exchange name.

        Raises:
            NotFound: The exchange does not exist.
        """
        return await self.declare_exchange(name, passive=True)

    @property
    def default_exchange(self) -> Exchange:
        """The default exchange, which routes each message to the queue named by its routing key."""
        return Exchange(self, "")

    async def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Bind a queue to an exchange.

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The binding key.
            arguments: Binding arguments, for example for a headers exchange.

        Raises:
            NotFound: The queue or the exchange does not exist.
        """
        table = to_field_table(arguments)
        await self._call(spec.QueueBind(queue, exchange, routing_key, arguments=table))

    async def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Remove a binding between a queue and an exchange.

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
        """
        await self._call(spec.QueueUnbind(queue, exchange, routing_key, to_field_table(arguments)))

    async def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Bind one exchange to another.

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The binding key.
            arguments: Binding arguments, for example for a headers exchange.

        Raises:
            NotFound: One of the exchanges does not exist.
        """
        table = to_field_table(arguments)
        await self._call(spec.ExchangeBind(destination, source, routing_key, arguments=table))

    async def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Remove a binding between two exchanges.

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
        """
        table = to_field_table(arguments)
        await self._call(spec.ExchangeUnbind(destination, source, routing_key, arguments=table))

    async def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange.

        Args:
            name: The exchange name.
            if_unused: Delete the exchange only if it has no bindings.

        Raises:
            PreconditionFailed: `if_unused` is set and the exchange has bindings.
        """
        await self._call(spec.ExchangeDelete(name, if_unused))

    async def purge_queue(self, name: str) -> int:
        """Remove all ready messages from a queue.

        Args:
            name: The queue name.

        Returns:
            The number of messages removed.

        Raises:
            NotFound: The queue does not exist.
        """
        purged: spec.QueuePurgeOk = await self._call(spec.QueuePurge(name))
        return purged.message_count

    async def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue.

        Args:
            name: The queue name.
            if_unused: Delete the queue only if it has no consumers.
            if_empty: Delete the queue only if it has no messages.

        Returns:
            The number of messages deleted with the queue.

        Raises:
            PreconditionFailed: The `if_unused` or `if_empty` condition is not met.
        """
        method = spec.QueueDelete(name, if_unused, if_empty)
        with self._client._lifecycle.deleting_queue(name):
            deleted: spec.QueueDeleteOk = await self._call(method)
        return deleted.message_count

    async def _describe(self, queue: str, min_length: int = 0) -> spec.QueueDeclare | None:
        """Return what can be found out about a queue. See `ChannelLifecycle.describe`."""
        await self._ready()
        return await self._client.undoing.finish(self._lifecycle.describe(queue, min_length))

    # -- publishing

    async def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: dict[str, Any] | None = None,
        mandatory: bool | None = None,
        timeout: float | None = None,  # noqa: ASYNC109 -- its error says whether the message was sent
    ) -> None:
        """Publish a message without serializing its body. In confirm mode, wait for the confirm.

        In confirm mode, another call's error does not fail this one: the channel is reopened, and
        the message is published again if its confirm was lost. With `recover`, that also applies
        to a lost connection, and both copies have the same `message_id`.

        With the `buffer` transport option, the message is stored first. The call returns without a
        confirm if the broker is unreachable, blocks publishers, or sends none within `timeout` (by
        default 5 seconds). If the call raises an error, the message is not in the buffer. A buffer
        without a `directory` also raises the rejection of a message whose publish has returned.

        Args:
            exchange: The exchange name. An empty string is the default exchange.
            routing_key: The routing key.
            body: The message body.
            properties: Message properties by their AMQP names, including `headers`.
            mandatory: Report an unroutable message as an error. By default this is true for the
                default exchange, unless the message is a reply, and for a message that matches
                the binding of a queue that this connection has declared. A declared queue that
                has vanished is then declared again.
            timeout: Maximum time for the whole call, in seconds, including a reconnect and the
                confirm. The broker always has a second for its reply.

        Raises:
            BufferFull: The publish buffer is full.
            NotPublished: The timeout expired before the message was sent. It is never sent later.
            PublisherBlocked: The broker was still blocking publishers after `timeout`.
            TimeoutError: The confirm did not arrive in time. The message may still be delivered.
            MessageNacked: In confirm mode, the broker rejected the message.
            MessageReturned: In confirm mode, a mandatory message was unroutable and `on_return` is
                not set.
        """
        if type(body) is not bytes:
            body = body_bytes(body)
        connection = self._client
        if asyncio._get_running_loop() is not connection._loop:
            connection._check_loop()  # raises
        values = dict(properties or {})
        if connection.recovers and self._lifecycle.confirming and not values.get("message_id"):
            values["message_id"] = connection._new_id()
        message = exchange, routing_key, body, values
        if timeout is None:
            await self._publish(message, mandatory, None)
        else:
            limit = PublishTimeout(connection, timeout)
            await limit.limit(self._publish(message, mandatory, limit))

    async def _publish(
        self, message: Content, mandatory: bool | None, limit: PublishTimeout | None
    ) -> None:
        """Publish a message, and again after a failure that is not the message's own."""
        if is_gated := self._has_late_confirms:
            await self._gate.enter(message)
        try:
            while True:
                raw = self._transport
                if raw.closed:
                    raw = await self._ready(self._confirming and not self._has_lost_consumers)
                try:
                    return await self._publish_once(raw, message, mandatory, limit)
                except ERRORS as error:
                    self._on_error(raw, error)
                    if self._will_recover(raw, error):
                        continue
                    if mandatory is None and await self._recreates_queue(error):
                        mandatory = True
                        continue
                    if not self._may_be_collateral(raw, error):
                        raise
                return await self._publish_alone(message, mandatory, limit)
        finally:
            if is_gated:
                self._gate.leave()

    async def _publish_alone(
        self, message: Content, mandatory: bool | None, limit: PublishTimeout | None
    ) -> None:
        connection = self._client
        async with connection._retry_lock:
            channel = await connection.channel()
            channel._for_one_publish, channel.on_return = True, self.on_return
            try:
                await channel._publish(message, mandatory, limit)
            finally:  # not awaited, because a frozen broker would hold up a timeout
                connection.undoing.undo(channel.close())

    def _implied_mandatory(self, exchange: str, routing_key: str, record: PropertyValues) -> bool:
        """Return the value of `mandatory` for a message whose publisher has not set it."""
        topology = self._client._topology
        own = declared_destination(exchange, routing_key, record, topology, topology.queues)
        is_required = requires_queue(exchange, routing_key, record, topology, own)
        return is_required and self._default_mandatory

    async def _recreates_queue(self, error: Exception) -> bool:
        """Declare the queue of a returned message again, and return whether that succeeded."""
        if not isinstance(error, MessageReturned):
            return False
        declaring = self._lifecycle.declare_again(error.exchange, error.routing_key)
        return await self._client.undoing.finish(declaring)

    def _may_be_collateral(self, raw: ChannelIO, error: Exception) -> bool:
        """Return whether a publish may have failed because another call closed the channel.

        The broker does not say which publish it rejected. If several were unconfirmed, each is
        retried on a channel of its own.
        """
        if not (self._confirming and raw.closed) or self._for_one_publish or self._lifecycle.closed:
            return False
        if not self._client.recovers and (self._has_lost_consumers or not self._client.connected):
            return False
        if isinstance(error, RecoverableConnectionError):  # the channel was already closed
            return True
        is_publish_error = isinstance(error, AMQPError) and error.method == "basic.publish"
        return raw.unconfirmed > 1 or not is_publish_error

    async def _publish_once(  # noqa: C901, PLR0912 -- the hot path
        self, raw: ChannelIO, message: Content, mandatory: bool | None, limit: PublishTimeout | None
    ) -> None:
        """Make one attempt to publish a message on a transport channel."""
        exchange, routing_key, body, properties = message
        shell, lifecycle = self._shell, self._lifecycle
        publishes, confirming = lifecycle.publishes, lifecycle.confirming
        record = raw.properties(properties)
        expected = returned = number = acked = None
        if mandatory is None:
            mandatory = self._implied_mandatory(exchange, routing_key, record)
        if mandatory:
            expected = publishes.expect_return(exchange, routing_key, body, record)
        try:
            while number is None:
                await shell.ready(confirming)
                try:
                    sent = raw.publish(exchange, routing_key, body, record, mandatory, 0)
                    if limit is not None:
                        limit.on_sent()
                    number = sent if isinstance(sent, int) else await sent
                except PublisherRefused:
                    raise
                except PublisherBlocked:
                    await shell.wait_for_disk()
            if not confirming:
                await shell.published(raw)
                if lifecycle.transaction.enabled:
                    lifecycle.transaction.record_publish(raw)
                return
            acked = await shell.confirmed(raw, number)
        finally:
            if expected is not None:
                returned = publishes.finish(expected, confirmed=acked is not None)
        if limit is not None:
            limit.on_answered()
        if returned is not None:
            raise returned_error(returned)
        if not acked:
            error = nack_error(exchange, routing_key, number, publishes.reason_for(number))
            error._is_permanent = publishes.take_permanent_reason(number) is not None
            raise error

    @interruptible
    def _on_returned(self, returned: Returned) -> None:
        if self.on_return is not None:
            self.on_return(returned_error(returned))
        elif not self._lifecycle.publishes.record_return(returned):
            self._lifecycle.transaction.record_return(returned)

    # -- consuming

    async def consume(  # noqa: PLR0913 -- the fields of basic.consume
        self,
        queue: str,
        callback: Callable[[Any], object],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
        on_cancel: Callable[[str], object] | None = None,
        limit: int | None = None,
    ) -> str:
        """Start a consumer that passes each message to a callback in the event loop.

        If the callback raises, the error goes to the loop's exception handler, and an unsettled
        message is kept as by `IncomingMessage.process`.

        With `recover`, the consumer resumes after a channel error, and without `on_cancel` also
        after the broker has cancelled it. Any other end is reported to `on_cancel`, or else raised
        by `Connection.wait_closed`.

        If this call is cancelled, no consumer remains and any delivered messages are requeued.

        Args:
            queue: The queue name.
            callback: Called with each `IncomingMessage`. A coroutine function runs as one task per
                message.
            tag: The consumer tag. If it is empty, one is generated.
            no_ack: Use auto-ack mode: the broker treats messages as acked once it delivers them.
            exclusive: Require this to be the queue's only consumer.
            arguments: Consumer arguments, such as `x-priority` or `x-stream-offset`.
            on_cancel: Called with the consumer tag if the consumer ends without `cancel`.
            limit: The maximum number of concurrent callback tasks. Without a prefetch limit, the
                consumer also takes only that many messages. Messages that are still waiting for a
                task when the consumer is cancelled are requeued.

        Returns:
            The consumer tag.

        Raises:
            NotFound: The queue does not exist.
            PrefetchRequired: A quorum queue cannot be consumed safely without a prefetch limit.
            TypeError: `callback` is not callable.
            ValueError: `limit` is less than 1.
        """
        if not callable(callback):
            raise TypeError(f"callback must be callable, got {callback!r}")
        if limit is not None and limit < 1:
            raise ValueError(f"limit must be at least 1, got {limit}")
        if trace_hooks.tracer is not None:
            callback = trace_hooks.tracer.trace_callback(callback)
        handler = await plan_callback(self, queue, callback, limit, no_ack, exclusive)
        tag = await self._start_consumer(
            queue, handler.receive, tag, no_ack, exclusive, arguments, on_cancel, handler.backlog,
            handler.prefetch, handler.slow_start, resumes=self._client._settings.recover,
        )  # fmt: skip
        self._backlogs[tag] = handler.backlog
        handler.on_started()
        return tag

    def _new_backlog(self) -> Backlog:
        """Create a backlog that takes part in the connection's flow control."""
        connection = self._client
        return Backlog(
            partial(connection._on_backlog_full, self), partial(connection._on_backlog_room, self)
        )

    @uninterruptible_if_embedded
    async def _start_consumer(  # noqa: PLR0913 -- as consume
        self,
        queue: str,
        callback: Callable[[Any], object],
        tag: str,
        no_ack: bool,
        exclusive: bool,
        arguments: Arguments,
        on_cancel: CancelCallback | None,
        backlog: Backlog,
        default_prefetch: int = 0,
        slow_start: SlowStart | None = None,
        *,
        resumes: bool = False,
    ) -> str:
        """Start a consumer whose callback may put messages into `backlog`, and return its tag.

        If the calling task is cancelled, the consumer is stopped and its messages are requeued.
        `default_prefetch` is the consumer's prefetch limit unless the channel has one.
        """
        lifecycle = self._lifecycle
        build: Callable[..., IncomingMessage] = (
            SettledIncomingMessage if no_ack else IncomingMessage
        )
        accept, source = self._client._accept, (queue, lifecycle.declaration_of(queue))
        is_abandoned = False

        def receive(delivery: Delivery) -> None:
            if is_abandoned:
                backlog.hold(delivery)
            else:
                message = build(delivery, self, accept)
                message._source = source
                callback(message)

        limit = spec.BasicQos(0, default_prefetch, False)

        def send(raw: ChannelIO) -> MaybeAwaitable[str]:
            return consumer.start(raw, tag)

        def send_with_limit(raw: ChannelIO) -> MaybeAwaitable[str]:
            # The three methods are sent together, so that no other task's can come between them.
            replies = raw.call(limit), send(raw), raw.call(spec.BasicQos(0, 0, False))
            return _second_of(replies) if any(map(isawaitable, replies)) else replies[1]

        try:
            async with self._changing_prefetch if default_prefetch else nullcontext():
                is_limited = default_prefetch and not has_limit(lifecycle.prefetch)
                consumer = lifecycle.new_consumer(
                    queue,
                    receive,
                    no_ack,
                    exclusive,
                    arguments,
                    (limit,) if is_limited else None,
                    resumes=resumes,
                )
                if slow_start is not None and is_limited:
                    consumer.start_slowly(slow_start)
                started: str = await self._request(
                    send_with_limit if is_limited else send,
                    lambda started: lifecycle.undo_consume(consumer, started, backlog),
                )
        except asyncio.CancelledError:
            is_abandoned = not no_ack
            raise
        on_end = on_cancel and partial(backlog.on_consumer_ended, consumer, on_cancel)
        lifecycle.consumers.add(started, consumer, on_end)
        if lifecycle.state in {ChannelState.FAILED, ChannelState.CLOSED}:
            lifecycle.on_late_consumer(self._end_reason)  # it ended before this task could resume
        backlog.tag = started
        self._client._apply_backpressure()
        return started

    async def cancel(self, tag: str) -> None:
        """Cancel a consumer. Messages that its callback has not settled stay unacked.

        Messages that arrived before the broker confirmed the cancel are still passed to the
        callback. If the callback raises, the remaining messages are requeued before this method
        returns.

        Args:
            tag: The consumer tag.
        """
        backlog = self._backlogs.pop(tag, None)
        dispatch = not backlog  # otherwise the messages would only join the backlog
        await self._client.undoing.end_of(self._stop_consumer(tag, backlog, dispatch))

    @uninterruptible_if_embedded
    def _stop_consumer(
        self, tag: str, backlog: Backlog | None, dispatch: bool = False
    ) -> asyncio.Task[None]:
        """Start a task that cancels a consumer and requeues its unread messages in order."""
        cancelling = self._lifecycle.cancel(tag, backlog, dispatch)
        return self._client.undoing.start(cancelling, cancels_consumer=True)

    def _pause(self, tag: str) -> bool:
        """Cancel a consumer at the broker until `_resume`. Returns `False` if that is not safe."""
        consumer = self._lifecycle.consumers.pause(tag)
        if consumer is not None:
            self._client.undoing.undo(consumer.stop(self._transport, tag, dispatch=True))
        return consumer is not None

    def _resume(self, tag: str) -> None:
        """Restart a consumer if it is paused."""
        if tag in self._lifecycle.consumers.paused:
            self._client.undoing.undo(self._lifecycle.resume_consumer(tag))

    async def get(self, queue: str, no_ack: bool = False) -> IncomingMessage | None:
        """Fetch one message from a queue without waiting for one to arrive.

        If this call is cancelled, the message is requeued.

        Args:
            queue: The queue name.
            no_ack: Return a message that needs no ack.

        Returns:
            The first ready message, or `None` if the queue is empty.

        Raises:
            NotFound: The queue does not exist.
        """
        if no_ack and self._transactional and not (await self._ready()).closed:
            other = await self._client.channel(confirm=False)  # the transaction would delay the ack
            try:
                fetched = await other._fetch(queue, no_ack)
            finally:
                self._client.undoing.undo(other.close())
        else:
            fetched = await self._fetch(queue, no_ack)
        if fetched is None:
            return None
        build = SettledIncomingMessage if no_ack else IncomingMessage
        message = build(fetched.delivery, self, self._client._accept)  # type: ignore[arg-type]  # has ack and reject
        message._left = fetched.message_count
        message._source = queue, self._lifecycle.declaration_of(queue)
        if self._directory_id:
            hand_out(message)
        return message

    async def _fetch(self, queue: str, no_ack: bool) -> Fetched | None:
        # With real auto-ack, a cancelled call would lose the message.
        fetched: Fetched | None = await self._request(
            lambda raw: raw.get(queue, False), self._undo_fetch
        )
        if fetched is not None and no_ack:
            self._transport.ack(fetched.delivery.tag)
        return fetched

    async def _undo_fetch(self, fetched: Fetched | None) -> None:
        if fetched is not None:
            await self._lifecycle.undo_get(fetched.delivery)

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge a delivery. This may also be called from a thread without an event loop.

        Args:
            tag: The delivery tag.
            multiple: Also acknowledge all earlier deliveries on this channel.
        """
        raw = self._transport
        if asyncio._get_running_loop() is not self._client._loop:
            self._client._hand_over(self.ack, tag, multiple)
            return
        if multiple:
            self._settled_through = tag or raw.highest_tag
        try:
            raw.ack(tag, multiple)
        except ERRORS as error:
            self._on_error(raw, error)
            raise

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject one or more deliveries (`basic.nack`).

        Args:
            tag: The delivery tag.
            multiple: Also reject all earlier deliveries on this channel.
            requeue: Requeue the messages. If false, the broker dead-letters or drops them.
        """
        if multiple:
            self._settled_through = tag or self._transport.highest_tag
        self._settle(self._transport.nack, tag, multiple, requeue)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject a delivery (`basic.reject`).

        Args:
            tag: The delivery tag.
            requeue: Requeue the message. If false, the broker dead-letters or drops it.
        """
        self._settle(self._transport.reject, tag, requeue)

    def _settle(self, call: Callable[..., None], *args: Any) -> None:
        connection = self._client
        if asyncio._get_running_loop() is not connection._loop:
            connection._hand_over(self._settle, call, *args)
            return
        try:
            call(*args)
        except ERRORS as error:
            self._on_error(self._transport, error)
            raise

    async def qos(self, prefetch_count: int, global_: bool = False) -> None:
        """Set the prefetch limit.

        Args:
            prefetch_count: The maximum number of unacked deliveries. 0 means no limit.
            global_: Apply the limit to the channel as a whole. By default it applies separately to
                each consumer that is started afterwards.
        """
        async with self._changing_prefetch:
            await self._call(spec.BasicQos(0, prefetch_count, global_))

    @uninterruptible_if_embedded
    async def recover(self, requeue: bool = True) -> None:
        """Requeue the channel's unacked messages at their original positions.

        Args:
            requeue: Must be true. RabbitMQ closes the connection otherwise.
        """
        backlogs = [*self._backlogs.values(), *(each._messages for each in self.iterators)]
        for backlog in backlogs:
            backlog.discard_unacked()
        self._settled_through = self._transport.highest_tag
        await self._call(spec.BasicRecover(requeue))
        if (socket := self._transport.socket_channel) is not None:  # more were in transit
            for backlog in backlogs:
                backlog.discard_settled(socket)

    async def tx_select(self) -> None:
        """Put the channel in transaction mode. It must have been opened with `confirm=False`."""
        await self._call(spec.TxSelect())

    @uninterruptible_if_embedded
    async def tx_commit(self) -> None:
        """Commit the publishes and acknowledgements of the current transaction.

        With `recover`, a transaction that is incomplete is rolled back instead.

        Raises:
            ConnectionLost: Some publishes, or the reply to the commit, were lost with the
                connection.
            PreconditionFailed: An error closed the channel after some of the publishes.
            MessageReturned: The transaction is committed, but a message's queue was missing.
        """
        await self._lifecycle.transaction.end(self._request, commit=True)
        if self._shell.is_synchronous and not self._shell.closed:  # it dispatches returns later
            cast("LocalChannel", self._transport).read_confirms()
        self._lifecycle.transaction.raise_returns()

    @uninterruptible_if_embedded
    async def tx_rollback(self) -> None:
        """Discard the publishes and acknowledgements of the current transaction."""
        await self._lifecycle.transaction.end(self._request, commit=False)

    # -- closing

    async def close(self) -> None:
        """Close the channel and requeue its unacked messages. Closing it again has no effect.

        Closing completes even if the calling task is cancelled.
        """
        self._client._check_loop()
        self._lifecycle.close()
        shell = self._shell
        try:
            await self._client.undoing.finish(self._close_last(self._transport))
        except CONNECTION_ERRORS:  # the loss has closed the channel too
            if not (self._client.recovers and shell.closed):
                raise
        finally:
            shell.on_channel_closed()

    async def _close_last(self, raw: ChannelIO) -> None:
        await self._client.undoing.before_closing()
        await _close(raw)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


async def _second_of(replies: tuple[MaybeAwaitable[Any], ...]) -> Any:
    return (await asyncio.gather(*map(resolve, replies)))[1]


async def _close(raw: ChannelIO) -> None:
    await resolve(raw.close())
