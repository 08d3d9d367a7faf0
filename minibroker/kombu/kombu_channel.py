"""A broker channel wrapped in py-amqp's API, which Kombu expects.

py-amqp reports some errors only with the broker's next reply, such as publishing to a missing
exchange or acking a delivery twice. Here, the call that causes the error raises it.
"""

from __future__ import annotations

import logging
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from ..common.interrupts import interruptible, uninterruptible
from ..errors import AMQPError, ChannelException, MiniBrokerError
from ..model.channel import Channel as Inner
from ..model.events import Cancelled, ChannelClosed, Confirmed, Returned
from ..model.method_table import call
from ..model.queues import Entry
from ..wire.amqp import spec
from . import conversions
from .conversions import (
    already_closed,
    base,
    encode_body,
    exceptions,
    method_ids,
    to_amqp_message,
    to_broker_properties,
    to_broker_table,
)
from .misuse import detector

if TYPE_CHECKING:
    from .kombu_connection import Connection

logger = logging.getLogger(__name__)


class Channel(base.StdChannel):  # type: ignore[misc]  # Kombu has no type hints
    """A py-amqp-compatible channel. Any thread may publish and settle deliveries on it."""

    Message = conversions.pyamqp.Message

    def __init__(self, connection: Connection, inner: Inner) -> None:
        self.connection: Connection | None = connection
        self.inner = inner
        self.channel_id: int = inner.number
        self._guard = connection.guard
        self.auto_decode = True
        self.callbacks: dict[str, Callable[[Any], object] | None] = {}
        self.cancel_callbacks: dict[str, Callable[[str], object]] = {}
        self.no_ack_consumers: set[str] = set()
        self.events: defaultdict[str, set[Callable[..., object]]] = defaultdict(set)
        """Callbacks for `basic_return`, `basic_ack` and `basic_nack`."""
        self._outstanding: dict[int, list[bool]] = {}
        """The unconfirmed publishes by tag, each with the list that receives its confirm."""

    @property
    def is_open(self) -> bool:
        """Whether the channel is open."""
        return self.connection is not None and not self.inner.closed

    def call[T](self, method: type, function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        """Call the broker. On error, apply AMQP's closing rules and raise py-amqp's error."""
        connection = self.connection
        if connection is None:
            raise already_closed("connection")
        connection.check_process()
        try:
            return function(*args, **kwargs)
        except MiniBrokerError as error:
            raise self._translate_error(connection, error, method) from error

    @uninterruptible
    def _translate_error(self, connection: Connection, error: MiniBrokerError, method: type) -> Any:
        """Close the channel or connection as AMQP requires, and return the error to raise."""
        if connection.inner.closed:
            return connection.already_closed()
        inner = self.inner
        if inner.closed:  # closed by the broker: report the reason unless it was already reported
            close_error = connection.pop_channel_error(inner)
            if close_error is None:
                return already_closed("channel")
            self._reopen()
            return conversions.as_amqp_error(close_error)
        if isinstance(error, ChannelException):
            connection.inner._record_error("channel", error)
            inner.close()
            self._reopen()
        elif isinstance(error, AMQPError):
            connection.inner._record_error("connection", error)
            connection.fail()
        return conversions.as_amqp_error(error, method)

    def call_method(self, method: spec.MethodRecord) -> Any:
        """Execute an AMQP method on the broker and return the reply. Raises like `call`."""
        return self.call(type(method), call, self.inner, method)

    # -- Publishing

    def prepare_message(
        self,
        body: str | bytes,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: Mapping[str, Any] | None = None,
        properties: Mapping[str, Any] | None = None,
    ) -> Any:
        """Build a py-amqp message for `basic_publish`."""
        return conversions.amqp.Message(
            body,
            priority=priority,
            content_type=content_type,
            content_encoding=content_encoding,
            application_headers=headers,
            **(properties or {}),
        )

    def basic_publish(  # noqa: PLR0913 -- py-amqp's parameters
        self,
        msg: Any,
        exchange: str = "",
        routing_key: str = "",
        mandatory: bool = False,
        immediate: bool = False,
        timeout: float | None = None,
        confirm_timeout: float | None = None,
    ) -> None:
        """Publish a message. With the `confirm_publish` option, wait for its confirm.

        `timeout` is the number of seconds to wait while the broker blocks publishers. Raises
        `MessageNacked` if the broker rejects the message.
        """
        if self._guard.active:
            self._guard.check_publish(self.inner.vhost.name, exchange, routing_key, msg)
        body = encode_body(msg)  # must come first: it may set the content encoding
        message = exchange, routing_key, body, to_broker_properties(msg.properties), mandatory
        if "task" in (msg.properties.get(conversions.HEADERS) or ()):
            detector.task_published()
        connection = self.connection
        if connection is None or not connection.confirm_publish:
            self.call(spec.BasicPublish, self.inner.publish, *message, timeout, immediate)
            return
        answer: list[bool] = []
        connection.check_process()
        with self.inner.lock:  # no other thread may handle the confirm before it is registered
            inner, outstanding = self.inner, self._outstanding
            if not inner._confirm_mode:
                self.confirm_select()
            timeout = confirm_timeout or timeout
            tag = self.call(spec.BasicPublish, inner.publish, *message, timeout, immediate)
            outstanding[tag] = answer
        try:
            answered = connection.reader.wait_for(lambda: bool(answer), inner, timeout)
        finally:
            outstanding.pop(tag, None)
        if not answered:
            raise connection.close_error() if connection.inner.closed else already_closed("channel")
        if not answer[0]:
            text = f"the broker rejected message {tag} on channel {self.channel_id}"
            raise exceptions.MessageNacked(text)

    def confirm_select(self, nowait: bool = False) -> None:
        """Enable confirms, which are passed to `events["basic_ack"]` and `events["basic_nack"]`."""
        self.call_method(spec.ConfirmSelect())

    def tx_select(self) -> None:
        """Enable transactions on the channel."""
        self.call_method(spec.TxSelect())

    def tx_commit(self) -> None:
        """Commit the current transaction."""
        self.call_method(spec.TxCommit())

    def tx_rollback(self) -> None:
        """Roll back the current transaction."""
        self.call_method(spec.TxRollback())

    # -- Events

    def handle(self, event: Cancelled | ChannelClosed | Confirmed | Returned) -> None:
        """Handle a broker event for this channel."""
        if isinstance(event, Confirmed):
            self._confirmed(event)
        elif isinstance(event, Returned):
            self._returned(event)
        elif isinstance(event, Cancelled):
            self._cancelled(event.consumer_tag)
        else:
            self._reopen()
            raise conversions.as_amqp_error(event.error) from event.error

    def _confirmed(self, event: Confirmed) -> None:
        with self.inner.lock:  # a publisher holds this lock until it has registered its tag
            outstanding = self._outstanding
            for tag in list(outstanding):
                if tag == event.tag or (event.multiple and tag < event.tag):
                    outstanding.pop(tag, []).append(event.ok)
        for callback in tuple(self.events["basic_ack" if event.ok else "basic_nack"]):
            callback(event.tag, event.multiple)

    @interruptible
    def _returned(self, event: Returned) -> None:
        error: Exception = exceptions.error_for_code(
            event.reply_code,
            event.reply_text,
            method_ids(spec.BasicReturn),
            exceptions.ChannelError,
        )
        callbacks = self.events.get("basic_return")
        if not callbacks:
            raise error
        message = to_amqp_message(event.message, self.auto_decode)
        for callback in tuple(callbacks):
            callback(error, event.message.exchange, event.message.routing_key, message)

    # -- Kombu's hooks

    def prepare_queue_arguments(self, arguments: Mapping[str, Any] | None, **kwargs: Any) -> Any:
        """Merge Kombu's options (`expires`, `max_priority`, ...) into the queue arguments."""
        return base.to_rabbitmq_queue_arguments(arguments or {}, **kwargs)

    def message_to_python(self, raw_message: Any) -> Any:
        """Wrap a received py-amqp message in a Kombu message."""
        return self.Message(raw_message, channel=self)

    # -- Channel lifecycle

    def flow(self, active: bool) -> None:
        """Handle `channel.flow`. As on RabbitMQ, `active=False` is not supported."""
        if not active:
            self.call_method(spec.ChannelFlow(active=False))

    def _reopen(self) -> None:
        """Replace the broker channel with a new one, as py-amqp does after a channel error."""
        with self.inner.lock:
            if not self.inner.connection.closed:
                self.inner = self.inner.connection.channel(self.channel_id)
                self._outstanding = {}  # the new channel numbers its publishes from 1

    @uninterruptible
    def close(self) -> None:
        """Close the channel. Idempotent."""
        connection = self.connection
        if connection is None:
            return
        connection.channels.pop(self.channel_id, None)
        if connection.owner_pid is None:
            self.inner.close()
        self.collect()

    def collect(self) -> None:
        """Release the channel's local state without notifying the broker."""
        self.connection = None
        self.callbacks.clear()
        self.cancel_callbacks.clear()
        self.no_ack_consumers.clear()
        self.events.clear()

    # -- Consumers

    def basic_consume(  # noqa: PLR0913 -- py-amqp's parameters
        self,
        queue: str = "",
        consumer_tag: str = "",
        no_local: bool = False,
        no_ack: bool = False,
        exclusive: bool = False,
        nowait: bool = False,
        callback: Callable[[Any], object] | None = None,
        arguments: Mapping[str, Any] | None = None,
        on_cancel: Callable[[str], object] | None = None,
    ) -> str:
        """Start a consumer and return its tag. `drain_events` passes each message to `callback`."""
        if nowait and not consumer_tag:
            raise ValueError("a consumer tag is required with nowait=True")
        self._guard.active = False
        with self.inner.lock:  # no delivery may be handled before the callback is registered
            tag = self.call(
                spec.BasicConsume,
                self.inner.consume,
                queue,
                tag=consumer_tag,
                no_ack=no_ack,
                exclusive=exclusive,
                arguments=to_broker_table(arguments),
                callback=self._delivered,
            )
            self.callbacks[tag] = callback
            if on_cancel is not None:
                self.cancel_callbacks[tag] = on_cancel
            if no_ack:
                self.no_ack_consumers.add(tag)
        return tag

    def basic_cancel(self, consumer_tag: str, nowait: bool = False) -> None:
        """Cancel a consumer. As over TCP, prefetched messages are passed to its callback first."""
        connection = self.connection
        if connection is None:
            return
        self.call(spec.BasicCancel, self.inner.cancel, consumer_tag)
        with self.inner.lock:
            prefetched = deque(connection.inner._take_pending(self.inner, consumer_tag))
        try:
            while prefetched:
                self._delivered(prefetched.popleft())
        finally:  # if the callback raises, `drain_events` delivers the remaining messages
            connection.inner.delivery_queue.extendleft(reversed(prefetched))
        self._remove_consumer(consumer_tag)

    def _remove_consumer(self, tag: str) -> Callable[[str], object] | None:
        self.no_ack_consumers.discard(tag)
        self.callbacks.pop(tag, None)
        return self.cancel_callbacks.pop(tag, None)

    def _delivered(self, entry: Entry) -> None:
        """Pass a delivery to its consumer's callback, or requeue it if there is no callback."""
        consumer = entry.consumer
        if consumer is None or (consumer.channel is not self.inner and not consumer.no_ack):
            return  # the broker closed that channel and already requeued the message
        callback = self.callbacks.get(consumer.tag)
        if callback is not None:
            callback(self._build_message(entry, {"consumer_tag": consumer.tag}))
            return
        logger.warning(
            "received a delivery for consumer %r, which has no callback: %r", consumer.tag, entry
        )
        if not consumer.no_ack:
            self.basic_reject(entry.tag, requeue=True)

    def _cancelled(self, tag: str) -> None:
        """Handle a consumer that the broker cancelled."""
        if tag in self.inner.consumers:  # a new consumer already reuses the tag
            return
        on_cancel = self._remove_consumer(tag)
        if on_cancel is None:
            raise exceptions.ConsumerCancelled(tag, method_ids(spec.BasicCancel))
        on_cancel(tag)

    def basic_get(self, queue: str = "", no_ack: bool = False) -> Any:
        """Fetch one message, or return `None` if the queue has no ready message."""
        self._guard.active = False
        got = self.call(spec.BasicGet, self.inner.get, queue, no_ack)
        if got is None:
            return None
        return self._build_message(got.entry, {"message_count": got.message_count})

    def _build_message(self, entry: Entry, extra_info: dict[str, Any]) -> Any:
        message = entry.message
        result = to_amqp_message(message, self.auto_decode)
        result.channel = self
        result.delivery_info = {
            **extra_info,
            "delivery_tag": entry.tag,
            "redelivered": entry.redelivered,
            "exchange": message.exchange,
            "routing_key": message.routing_key,
        }
        return result

    # -- Settling

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        """Acknowledge a delivery, or with `multiple` all deliveries up to it."""
        self.call(spec.BasicAck, self.inner.ack, delivery_tag, multiple)

    def basic_reject(self, delivery_tag: int, requeue: bool) -> None:
        """Reject a delivery, and optionally requeue it."""
        self.call(spec.BasicReject, self.inner.reject, delivery_tag, requeue)

    def basic_recover(self, requeue: bool = False) -> None:
        """Redeliver the channel's unacked messages (`basic.recover`)."""
        self.call_method(spec.BasicRecover(requeue))

    def basic_recover_async(self, requeue: bool = False) -> None:
        """Redeliver the channel's unacked messages (`basic.recover-async`)."""
        self.call_method(spec.BasicRecoverAsync(requeue))

    def basic_qos(self, prefetch_size: int, prefetch_count: int, a_global: bool) -> None:
        """Set the prefetch limit."""
        self.call_method(spec.BasicQos(prefetch_size, prefetch_count, a_global))

    # -- Exchanges

    def exchange_declare(  # noqa: PLR0913 -- py-amqp's parameters
        self,
        exchange: str,
        type: str,  # noqa: A002 -- py-amqp's name
        passive: bool = False,
        durable: bool = False,
        auto_delete: bool = True,
        nowait: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Declare an exchange."""
        flags = passive, durable, auto_delete
        self.call_method(
            spec.ExchangeDeclare(exchange, type, *flags, arguments=to_broker_table(arguments))
        )

    def exchange_delete(self, exchange: str, if_unused: bool = False, nowait: bool = False) -> None:
        """Delete an exchange."""
        self.call_method(spec.ExchangeDelete(exchange, if_unused, nowait))

    def exchange_bind(
        self,
        destination: str,
        source: str = "",
        routing_key: str = "",
        nowait: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Bind an exchange to another exchange."""
        self.call_method(
            spec.ExchangeBind(destination, source, routing_key, nowait, to_broker_table(arguments))
        )

    def exchange_unbind(
        self,
        destination: str,
        source: str = "",
        routing_key: str = "",
        nowait: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Remove a binding between two exchanges."""
        self.call_method(
            spec.ExchangeUnbind(
                destination, source, routing_key, nowait, to_broker_table(arguments)
            )
        )

    # -- Queues

    def queue_declare(  # noqa: PLR0913 -- py-amqp's parameters
        self,
        queue: str = "",
        passive: bool = False,
        durable: bool = False,
        exclusive: bool = False,
        auto_delete: bool = True,
        nowait: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> Any:
        """Declare a queue and return its name and counts, or `None` with `nowait`."""
        if passive:
            self._guard.active = False
        flags = passive, durable, exclusive, auto_delete, nowait
        declared = self.call_method(spec.QueueDeclare(queue, *flags, to_broker_table(arguments)))
        return None if nowait else conversions.amqp_protocol.queue_declare_ok_t(*declared)

    def queue_bind(
        self,
        queue: str,
        exchange: str = "",
        routing_key: str = "",
        nowait: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Bind a queue to an exchange."""
        self.call_method(
            spec.QueueBind(queue, exchange, routing_key, nowait, to_broker_table(arguments))
        )

    def queue_unbind(
        self,
        queue: str,
        exchange: str,
        routing_key: str = "",
        nowait: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Remove a binding between a queue and an exchange."""
        self.call_method(spec.QueueUnbind(queue, exchange, routing_key, to_broker_table(arguments)))

    def queue_purge(self, queue: str = "", nowait: bool = False) -> int | None:
        """Purge a queue. Return the number of messages removed, or `None` with `nowait`."""
        self._guard.active = False
        purged = self.call_method(spec.QueuePurge(queue, nowait))
        return None if nowait else purged.message_count

    def queue_delete(
        self, queue: str = "", if_unused: bool = False, if_empty: bool = False, nowait: bool = False
    ) -> int | None:
        """Delete a queue. Return its number of ready messages, or `None` with `nowait`."""
        deleted = self.call_method(spec.QueueDelete(queue, if_unused, if_empty, nowait))
        return None if nowait else deleted.message_count
