"""The Kombu-compatible `Producer`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import count
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Self

from minibroker.common.content_types import charset_of
from minibroker.common.interrupts import hands_over_if_embedded, uninterruptible_if_embedded
from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt

from .blocking.closing import close_without_masking
from .blocking.confirms import PublishTimedOut
from .blocking.ensuring import call_by_policy
from .blocking.retry import RetryPolicy
from .channel import Channel, maybe_channel
from .compression import compress, forwarded_codec
from .declaring import maybe_declare
from .exceptions import (
    MiniBrokerClientError,
    NotBoundError,
    NotPublished,
    OperationalError,
    RecoverableConnectionError,
    RecoveryIncomplete,
)
from .exchange import PERSISTENT_DELIVERY_MODE, Exchange, maybe_delivery_mode
from .lifecycle.failures import failed_message
from .lifecycle.named_queues import OwnQueue, declared_destination, requires_queue
from .message import Message, copied
from .queue import Queue
from .serialization import dumps
from .settings.queue_arguments import milliseconds
from .settings.spelling import suggest_keywords
from .settings.sqs_arguments import SQS_ARGUMENTS, with_sqs_headers
from .transport.deadlines import ReplyDeadline, time_until
from .transport.declaration_scope import declaring
from .transport.property_records import PerMessageProperties, make_record, with_message_properties

if TYPE_CHECKING:
    from .blocking.window import Window
    from .connection import Connection

PROPERTIES: tuple[str, ...] = (
    "headers", "delivery_mode", "priority", "correlation_id", "reply_to", "expiration",
    "message_id", "type", "timestamp", "user_id", "app_id", "cluster_id",
)  # fmt: skip
"""The AMQP properties that `publish` accepts, apart from content type and encoding."""
_DEFAULTS: dict[str, Any] = {
    **dict.fromkeys(PROPERTIES), "priority": 0, "mandatory": None, "content_type": None,
    "content_encoding": None, "serializer": None, "compression": None, "exchange": None,
    "timeout": None, **dict.fromkeys(SQS_ARGUMENTS),
}  # fmt: skip
"""The options that `prepare` accepts, with their defaults."""
_sqs_arguments = itemgetter(*SQS_ARGUMENTS)
_NO_SQS_ARGUMENTS = _sqs_arguments(_DEFAULTS)
RAW = "application/data", "binary"
"""The content type and encoding of raw bytes that were not serialized."""
DEFAULT_BATCH_SIZE = 1000
MAX_DECLARE_RECONNECTS = 10
"""The maximum number of reconnects while declaring the entities for one publish."""
SHARED_PROPERTIES = (
    "content_type", "content_encoding", "delivery_mode", "priority", "reply_to", "type", "user_id",
    "app_id", "cluster_id",
)  # fmt: skip
"""Properties that rarely vary between messages. Each combination is validated once and cached."""
PER_MESSAGE_PROPERTIES = "headers", "correlation_id", "message_id", "timestamp", "expiration"
"""Properties that usually differ for each message."""
PROPERTY_CACHE_SIZE = 256
"""The maximum number of cached property records per producer. A full cache is cleared."""


@dataclass(slots=True, eq=False)
class PreparedMessage:
    """An encoded message that is ready to publish, as returned by `Producer.prepare`."""

    body: bytes
    properties: dict[str, Any]
    exchange: Exchange | str
    routing_key: str
    mandatory: bool | None
    timeout: float | None


@dataclass(slots=True, eq=False)
class _PublishRequest:
    """The arguments of a publish on the slow path, which handles declarations and retries."""

    exchange: str
    routing_key: str
    body: bytes
    kind: tuple[Any, ...]
    own: PerMessageProperties | None
    mandatory: bool | None
    timeout: float | None
    confirm_timeout: float | None
    declare: list[Exchange | Queue]


class Producer:
    """A message publisher that serializes and compresses bodies.

    A producer is not thread-safe. It can be pickled, without its channel. Arguments that are `None`
    default to the class attribute of the same name.

    Args:
        channel: A channel, or a connection whose default channel is opened on first use. With
            `None`, call `revive` before publishing.
        exchange: The exchange to publish to unless `publish` names another. An exchange given by
            name is assumed to exist. Defaults to AMQP's default exchange.
        routing_key: The default routing key.
        serializer: The default serializer. Without one, `bytes` and `str` are sent as they are and
            other values as JSON.
        auto_declare: Declare `exchange` before the first publish. Defaults to true.
        compression: The default compression codec. By default, bodies are not compressed.
        on_return: Called with `(exception, exchange, routing_key, message)` for an unroutable
            mandatory message. It runs before `publish` returns, or in a batch, before the batch
            ends.

    Example:
        ```python
        from minibroker_client import Connection, Exchange, Producer, Queue

        orders = Exchange("orders", type="topic")
        billing = Queue("billing", orders, routing_key="order.*")

        with Connection("memory://") as connection:
            producer = Producer(connection, exchange=orders)
            producer.publish({"id": 7}, routing_key="order.created", declare=[billing])
            assert billing(connection).get(no_ack=True).payload == {"id": 7}
        ```
    """

    serializer: str | None = None
    compression: str | None = None
    """The default compression codec, by alias or content type."""
    routing_key: str = ""
    auto_declare: bool = True
    on_return: Callable[[Exception, str, str, Message], object] | None = None
    _own: OwnQueue | None = None
    __connection__: Connection | None = None
    """The connection, if the producer was created with one instead of a channel."""

    @suggest_keywords
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        channel: Channel | Connection | None,
        exchange: Exchange | str | None = None,
        routing_key: str | None = None,
        serializer: str | None = None,
        auto_declare: bool | None = None,
        compression: str | None = None,
        on_return: Callable[[Exception, str, str, Message], object] | None = None,
    ) -> None:
        self._channel: Channel | Connection | None = None
        self._fast_channel: Channel | None = None
        """The channel for the fast path, set once the exchange has been declared.

        Any change that may require a new declaration resets it to `None`.
        """
        self._property_cache: dict[tuple[Any, ...], Any] = {}
        self._policy: tuple[dict[str, Any], RetryPolicy] | None = None
        """The last `retry_policy` dict and the validated `RetryPolicy` built from it."""
        self._set_exchange(exchange)
        self.routing_key = routing_key or self.routing_key
        self.serializer = serializer or self.serializer
        self.compression = compression or self.compression
        self.on_return = on_return or self.on_return
        self.auto_declare = self.auto_declare if auto_declare is None else auto_declare
        if channel is not None:
            self.revive(channel)

    def publish(  # noqa: C901, PLR0912, PLR0913 -- the hot path, with Kombu's signature
        self, body: Any, routing_key: str | None = None, delivery_mode: int | str | None = None,
        mandatory: bool | None = None, immediate: bool = False, priority: int | None = 0,
        content_type: str | None = None, content_encoding: str | None = None,
        serializer: str | None = None, headers: Mapping[str, Any] | None = None,
        compression: str | None = None, exchange: Exchange | str | None = None,
        retry: bool = False, retry_policy: dict[str, Any] | None = None,
        declare: Iterable[Exchange | Queue] | None = None, expiration: float | None = None,
        timeout: float | None = None, confirm_timeout: float | None = None,
        correlation_id: str | None = None, reply_to: str | Queue | None = None,
        message_id: str | None = None, type: str | None = None,  # noqa: A002 -- AMQP's name
        timestamp: datetime | int | None = None, user_id: str | None = None,
        app_id: str | None = None, cluster_id: str | None = None,
        MessageGroupId: str | None = None,  # noqa: N803 -- Kombu's name
        MessageDeduplicationId: str | None = None,  # noqa: N803 -- Kombu's name
        DelaySeconds: int | None = None,  # noqa: N803 -- Kombu's name
        delay_seconds: int | None = None,
        message_attributes: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> None:  # fmt: skip
        """Serialize and publish a message, and wait until the broker has accepted it.

        On a server, that takes a round trip. To send many messages faster, use `batch`.

        Args:
            body: The value to send.
            routing_key: The routing key. Defaults to the producer's.
            delivery_mode: 1 or `"transient"`, or 2 or `"persistent"`. Defaults to the exchange's
                mode, or to persistent.
            mandatory: Report an unroutable message as an error. By default this is true for the
                default exchange, unless the message is a reply, and for a message that matches
                the binding of a queue in `declare`. A declared queue that has vanished is then
                declared again.
            immediate: Must be false.
            priority: The message priority, from 0 to 255.
            content_type: The MIME type. If it is given, `body` must be bytes or a string and is not
                serialized.
            content_encoding: The body's encoding, used with `content_type`. Defaults to `binary`
                for bytes. For a string, it defaults to the type's `charset` parameter, or `utf-8`.
            serializer: The serializer name. Defaults to the producer's.
            headers: Application headers.
            compression: The compression codec. Defaults to the producer's.
            exchange: The exchange or its name. Defaults to the producer's.
            retry: Reconnect and retry after a recoverable error. That can duplicate the message.
            retry_policy: Retry settings, with the argument names of `Connection.ensure`.
            declare: Exchanges and queues to declare first, once per connection.
            expiration: The message TTL, in seconds or as a `timedelta`.
            timeout: Maximum time to wait for a broker that is unreachable, is blocking publishers
                or is not responding, in seconds.
            confirm_timeout: Maximum time to wait for the publisher confirm, in seconds.
            correlation_id: An ID that links a reply to its request.
            reply_to: The reply queue or its name.
            message_id: An application-defined message ID.
            type: An application-defined message type.
            timestamp: The creation time, as a `datetime` or Unix time.
            user_id: The publishing user, which the broker verifies.
            app_id: The name of the publishing application.
            cluster_id: A string that AMQP 0-9-1 deprecates, but that is delivered unchanged.
            MessageGroupId: On SQS, the message group of a FIFO queue or the tenant of a fair queue.
                Consumers on every transport receive it as the header `x-message-group-id`.
            MessageDeduplicationId: The deduplication ID for an SQS FIFO queue. Other transports
                deliver it as the header `x-message-deduplication-id`, and do not deduplicate by it.
            DelaySeconds: On a backend, the delay before the first delivery, in whole seconds. With
                a broker, it raises `ValueError`: use `JobClient.send(delay=)` instead.
            delay_seconds: Another name for `DelaySeconds`. It takes precedence if both are given.
            message_attributes: SQS message attributes, in boto3's format. Consumers on every
                transport receive them as the header `x-message-attributes`.

        Raises:
            EncodeError: The body cannot be serialized or compressed.
            PublisherBlocked: The broker was still blocking publishers after `timeout`.
            MessageNacked: The broker rejected the message.
            MessageReturned: A mandatory message was unroutable, and no return callback is set.
            TimeoutError: The broker did not respond in time. The message may still be delivered.
            OperationalError: The broker was unreachable and all retries failed.
            NotImplementedError: `immediate` is true.
        """
        key = self.routing_key if routing_key is None else routing_key
        if headers and "compression" in headers:
            compression = self._codec_for(body, headers, compression)
        if body.__class__ is not bytes or (not content_type and (serializer or self.serializer)):
            content_type, content_encoding, body = self._encode(
                body, serializer, content_type, content_encoding)  # fmt: skip
        # Inlined from `_encode`: the call would add 5% to the cost of publishing bytes.
        elif not content_type:
            content_type, content_encoding = RAW
        elif not content_encoding:
            content_encoding = "binary"
        if (
            compression or self.compression or MessageGroupId or MessageDeduplicationId
            or DelaySeconds is not None or delay_seconds is not None or message_attributes
        ):  # fmt: skip
            headers = with_sqs_headers(headers, {
                "MessageGroupId": MessageGroupId, "MessageDeduplicationId": MessageDeduplicationId,
                "DelaySeconds": DelaySeconds, "delay_seconds": delay_seconds,
                "message_attributes": message_attributes,
            }, self._can_delay())  # fmt: skip
            body, headers = self._compressed(body, headers, compression)
        name: Any = exchange or self._exchange.name
        if exchange and name.__class__ is not str and isinstance(name, Exchange):
            delivery_mode = delivery_mode or name.delivery_mode or PERSISTENT_DELIVERY_MODE
            name = name.name
        kind = (
            content_type, content_encoding, delivery_mode, priority, reply_to, type, user_id,
            app_id, cluster_id,
        )  # fmt: skip
        ttl = None if expiration is None else str(milliseconds(expiration))
        has_own = headers or not (
            correlation_id is None and message_id is None and timestamp is None and ttl is None
        )
        channel = self._fast_channel
        if channel is None or declare or retry or immediate or confirm_timeout is not None:
            if immediate:
                raise NotImplementedError("immediate=True is not supported here or by RabbitMQ")
            own = (headers, correlation_id, message_id, timestamp, ttl) if has_own else None
            request = _PublishRequest(
                name, key, body, kind, own, mandatory, timeout, confirm_timeout, [*(declare or ())]
            )
            self._publish_slow_path(request, retry_policy or {} if retry else None)
            return
        record = self._property_cache.get(kind) or self._cache_record(kind)
        if has_own:
            record = with_message_properties(
                record, headers, correlation_id, message_id, timestamp, ttl
            ) or self._record(kind, (headers, correlation_id, message_id, timestamp, ttl))
        publisher = channel._publisher  # its `publish` is inlined, to save three calls
        if is_implied := mandatory is None:
            mandatory = (
                requires_queue(name, key, record, publisher.topology, self._own)
                and publisher.default_mandatory
            )
        elif mandatory:
            publisher.confirms.expects_returns = True
        try:
            channel._send(name, key, body, record, mandatory, timeout)
        except MiniBrokerClientError as error:
            message = name, key, body, record, mandatory, timeout, None
            if not publisher.handle_failure(error, is_implied, message):
                raise

    def batch(self, max_size: int = DEFAULT_BATCH_SIZE) -> Batch:
        """Create a context manager in which this thread's publishes do not wait for confirms.

        Args:
            max_size: The maximum number of unconfirmed messages.

        Returns:
            A `Batch`, which waits at the end of its block, and raises if a message has failed.

        Raises:
            ValueError: `max_size` is less than 1.
        """
        return Batch(self, max_size)

    @property
    def supports_batch_publish(self) -> bool:
        """Whether messages are held until a batch is full. Always false: they are sent
        immediately.
        """
        return False

    def prepare(self, body: Any, routing_key: str | None = None, **options: Any) -> PreparedMessage:
        """Encode a message as `publish` would, without declaring or sending anything.

        Args:
            body: The value to encode.
            routing_key: The routing key. Defaults to the producer's.
            **options: Arguments of `publish`, except `immediate`, `retry`, `retry_policy`,
                `declare` and `confirm_timeout`.

        Returns:
            The encoded body with its properties and destination.

        Raises:
            EncodeError: The body cannot be serialized or compressed.
            TypeError: An option is unknown.
        """
        given = {**_DEFAULTS, **options}
        unknown = sorted(given.keys() - _DEFAULTS.keys())
        if unknown:
            raise TypeError(f"publish has no argument {unknown[0]!r}")
        properties = {name: given[name] for name in PROPERTIES}
        if given["headers"] and "compression" in given["headers"]:
            given["compression"] = self._codec_for(body, given["headers"], given["compression"])
        properties["content_type"], properties["content_encoding"], body = self._encode(
            body, given["serializer"], given["content_type"], given["content_encoding"]
        )
        body, headers = self._compressed(body, given["headers"], given["compression"])
        if _sqs_arguments(given) != _NO_SQS_ARGUMENTS:
            headers = with_sqs_headers(headers, given, self._can_delay())
        # Copy the headers: the caller may change the dict before the message is published.
        properties["headers"] = copied(dict(headers or ())) or None
        if given["expiration"] is not None:
            properties["expiration"] = str(milliseconds(given["expiration"]))
        properties["reply_to"] = getattr(given["reply_to"], "name", given["reply_to"])
        key = self.routing_key if routing_key is None else routing_key
        exchange = given["exchange"] or self._exchange
        return PreparedMessage(
            body, properties, exchange, key, given["mandatory"], given["timeout"]
        )

    def _can_delay(self) -> bool:
        connection = self.connection
        return connection is None or connection.capabilities._is_backend

    def _cache_record(self, kind: tuple[Any, ...]) -> Any:
        """Build, cache and return the record for a combination of `SHARED_PROPERTIES`."""
        if len(self._property_cache) >= PROPERTY_CACHE_SIZE:
            self._property_cache.clear()
        record = self._property_cache[kind] = self._record(kind)
        return record

    def _record(self, kind: tuple[Any, ...], own: PerMessageProperties | None = None) -> Any:
        """Build the transport's properties record, converting and validating every value."""
        return self.channel._transport.properties(self._property_values(kind, own))

    def _property_values(
        self, kind: tuple[Any, ...], own: PerMessageProperties | None
    ) -> dict[str, Any]:
        values: dict[str, Any] = dict(zip(SHARED_PROPERTIES, kind, strict=True))
        if own is not None:
            values.update(
                zip(PER_MESSAGE_PROPERTIES, own, strict=True), headers=dict(own[0] or ()) or None
            )
        mode, reply_to = values["delivery_mode"], values["reply_to"]
        values["delivery_mode"] = maybe_delivery_mode(mode or self._exchange.delivery_mode)
        values["reply_to"] = getattr(reply_to, "name", reply_to)
        return values

    def _encode(
        self,
        body: Any,
        serializer: str | None,
        content_type: str | None,
        content_encoding: str | None,
    ) -> tuple[str, str, Any]:
        """Return `(content_type, content_encoding, bytes)`, serializing if no type is given."""
        if not content_type:
            content_type, content_encoding, body = dumps(body, serializer or self.serializer)
        if isinstance(body, str):
            content_encoding = content_encoding or charset_of(content_type)
            body = body.encode(content_encoding)
        elif body.__class__ is not bytes:
            body = _bytes_of(body)
        return content_type, content_encoding or "binary", body

    def _codec_for(self, body: Any, headers: Mapping[str, Any], compression: str | None) -> str:
        """Return the given or default codec, or else that of a forwarded `compression` header."""
        compression = self.compression if compression is None else compression
        return compression or forwarded_codec(body, headers["compression"]) or ""

    def _compressed(
        self, body: bytes, headers: Mapping[str, Any] | None, compression: str | None
    ) -> tuple[bytes, Mapping[str, Any] | None]:
        """Compress the body with the given or default codec, and return the body and headers."""
        compression = self.compression if compression is None else compression
        if not compression:
            return body, headers
        body, content_type = compress(body, compression)
        return body, dict(headers or (), compression=content_type)

    def _publish_slow_path(
        self, request: _PublishRequest, retry_policy: dict[str, Any] | None
    ) -> None:
        """Declare any required entities and publish, with retries if a policy is given."""
        end = None if request.timeout is None else monotonic() + request.timeout
        try:
            self._publish_in_scope(request, retry_policy)
        except MiniBrokerClientError as error:  # connecting or declaring may have failed
            if not (error.failed_messages or isinstance(error, RecoveryIncomplete)):
                record = make_record(self._property_values(request.kind, request.own))
                content = request.exchange, request.routing_key, request.body, record
                error.failed_messages = (
                    failed_message("unsent" if retry_policy is None else "unknown", *content),
                )
            if type(error) is OperationalError and time_until(end) == 0:  # retries have run out
                late = PublishTimedOut(*error.args)
                vars(late).update(vars(error))
                raise late from error.__cause__
            raise

    def _publish_in_scope(
        self, request: _PublishRequest, retry_policy: dict[str, Any] | None
    ) -> None:
        connection = self.connection
        if retry_policy is not None:
            if connection is None:
                raise RecoverableConnectionError("the producer has no connection to retry with")
            given, last = {"timeout": request.timeout, **retry_policy}, self._policy
            if last is None or last[0] != given:
                last = self._policy = given, RetryPolicy.of(given)
            call_by_policy(
                connection._engine, self, partial(self._declare_and_publish, request), last[1]
            )
        elif request.timeout is not None and connection is not None:
            connection._engine.call_in_scope(
                partial(self._declare_and_publish, request), request.timeout
            )
        else:
            self._declare_and_publish(request)

    def _declare_and_publish(self, request: _PublishRequest) -> None:
        if request.timeout is None:
            channel, record = self._declare_for(request)
            timeout = None
        else:
            with ReplyDeadline(request.timeout):
                channel, record = self._declare_for(request)
            timeout = channel._client._engine.time_left()
        own = self._own
        if request.declare and request.exchange:
            queues = [each.name for each in request.declare if isinstance(each, Queue)]
            route = request.exchange, request.routing_key, record
            own = declared_destination(*route, channel._publisher.topology, queues) or own
        channel._publisher.publish(
            request.exchange, request.routing_key, request.body, record, request.mandatory, timeout,
            request.confirm_timeout, own,
        )  # fmt: skip
        if not (self.auto_declare and self._exchange.name) or self._exchange.can_cache_declaration:
            self._fast_channel = channel

    def _declare_for(self, request: _PublishRequest) -> tuple[Channel, Any]:
        """Declare the entities of a publish, and return its channel and properties record."""
        channel, needed, kind = self.channel, request.declare, request.kind
        if self.auto_declare and self._exchange.name:
            needed = [*needed, self._exchange]
        if needed:
            if channel._client.capabilities._is_backend:
                self._declare_on_backend(needed, channel, request.timeout)
            else:
                self._declare_all(needed, channel)
        record = self._property_cache.get(kind) or self._cache_record(kind)
        if (own := request.own) is not None:
            record = with_message_properties(record, *own) or self._record(kind, own)
        return channel, record

    def _declare_on_backend(
        self, needed: list[Exchange | Queue], channel: Channel, timeout: float | None
    ) -> None:
        """Declare entities within a publish's timeout, and wait once for their new bindings."""
        try:
            with declaring(timeout):
                self._declare_all(needed, channel)
        except NotPublished:
            channel._client.declared_entities.clear()  # the next publish completes the wait
            raise

    def _declare_all(self, needed: list[Exchange | Queue], channel: Channel) -> None:
        """Declare the entities that have not yet been declared on this connection.

        With a publish buffer, a lost connection does not fail the declarations. The client
        reconnects, or records them for the next connection.
        """
        connection = channel._client
        for losses in count():
            try:
                for entity in needed:
                    maybe_declare(entity, channel)
            except connection.recoverable_connection_errors:
                reraise_interrupt()
                if (
                    connection.buffer is None
                    or connection.is_closed
                    or losses >= MAX_DECLARE_RECONNECTS
                ):
                    raise
                _ = connection.default_channel  # This reconnects and restores the channel.
            else:
                return

    @property
    def exchange(self) -> Exchange:
        """The exchange that the producer publishes to by default, bound to its channel."""
        return self._exchange

    @exchange.setter
    def exchange(self, exchange: Exchange | str | None) -> None:
        self._set_exchange(exchange)

    def _set_exchange(self, exchange: Exchange | str | None) -> None:
        if not isinstance(exchange, Exchange):
            exchange = Exchange(exchange or "", no_declare=True)
        if self._channel is not None:
            exchange = exchange.bind(self._channel)
        self._exchange = exchange
        self._fast_channel = None
        self._property_cache.clear()

    @property
    def channel(self) -> Channel:
        """The producer's channel, opened on first access if it was created with a connection.

        Raises `NotBoundError` if the producer has neither.
        """
        if not isinstance(self._channel, Channel):
            if self._channel is None:
                raise NotBoundError("the producer has no channel: call revive(channel) first")
            self._channel = maybe_channel(self._channel)
            self._attach(self._channel)
        return self._channel

    @property
    def connection(self) -> Connection | None:
        """The producer's connection, or `None` if it has none."""
        if self.__connection__ is None and self._channel is not None:
            return self.channel._client
        return self.__connection__

    def revive(self, channel: Channel | Connection) -> None:
        """Move the producer to another channel.

        Args:
            channel: A channel, or a connection whose default channel is opened on first use.
        """
        self._fast_channel = None
        self._property_cache.clear()
        self._channel = channel
        self._exchange = self._exchange.bind(channel)
        if isinstance(channel, Channel):
            self._attach(channel)
        else:
            self.__connection__ = channel

    def unbind(self) -> None:
        """Detach the producer from its channel and connection. Call `revive` to attach it again."""
        self._fast_channel = None
        self._channel = self.__connection__ = None

    def _attach(self, channel: Channel) -> None:
        if self.on_return is not None:
            channel.events["basic_return"].add(self.on_return)

    def declare(self) -> None:
        """Declare the producer's exchange, unless it is AMQP's default exchange or was given by
        name.
        """
        self._exchange.declare()

    def maybe_declare(
        self, entity: Exchange | Queue | None, retry: bool = False, **retry_policy: Any
    ) -> bool:
        """Declare an exchange or queue unless it has already been declared on this connection.

        Args:
            entity: The exchange or queue. `None` is ignored.
            retry: Reconnect and retry after a recoverable error.
            **retry_policy: Arguments for `Connection.ensure`, used with `retry`.

        Returns:
            `True` if the entity was declared now.
        """
        return entity is not None and maybe_declare(entity, self.channel, retry, **retry_policy)

    def release(self) -> None:
        """Return a pooled producer to its pool. This has no effect on other producers."""

    close = release

    @property
    def _is_embedded(self) -> bool:
        return False  # only a pooled producer has something to release

    @hands_over_if_embedded
    def __enter__(self) -> Self:
        return self

    @uninterruptible_if_embedded
    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        """Release the producer. After an exception, its pooled connection is discarded."""
        if exc_type is not None and self.__connection__ is not None:
            self.__connection__.discard()
        self.release()

    def __reduce__(self) -> tuple[Any, ...]:
        return self.__class__, (
            None, self._exchange, self.routing_key, self.serializer, self.auto_declare,
            self.compression,
        )  # fmt: skip

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self._channel!r}>"


def _bytes_of(body: Any) -> bytes:
    """Convert a body to `bytes`. Integers are rejected, because `bytes(5)` is five zero bytes."""
    if not isinstance(body, int):
        with suppress(TypeError):
            return bytes(body)
    raise TypeError(
        f"the body must be bytes or str when content_type is given, not {type(body).__name__}"
    )


class Batch:
    """A context manager that pipelines publisher confirms. Create one with `Producer.batch`.

    Within the block, this thread's publishes on the producer's channel are sent immediately, but do
    not wait for their confirms. When `max_size` messages are unconfirmed, a publish waits for half
    of them. The end of the block waits for the rest, and raises one error whose `failed_messages`
    lists every message that was rejected or lost. A publish's `timeout` also limits these waits.

    Args:
        producer: The producer whose channel is used.
        max_size: The maximum number of unconfirmed messages.
    """

    def __init__(self, producer: Producer, max_size: int) -> None:
        if max_size < 1:
            raise ValueError(f"max_size must be at least 1, got {max_size}")
        self.producer = producer
        self.max_size = max_size
        self._blocks: list[tuple[Channel, Window, BaseException | None]] = []
        """Each open `with` block's channel and window, and the exception being handled then."""

    def __enter__(self) -> Self:
        channel = self.producer.channel
        window = channel._publisher.begin_batch(self.max_size)
        self._blocks.append((channel, window, sys.exception()))
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        """Wait for the remaining confirms. After an exception, the wait is limited."""
        channel, window, handled = self._blocks[-1]
        try:
            if exc_type is None:
                self.flush()
            else:
                close_without_masking(window.abandon, handled)
        finally:
            self._blocks.pop()
            channel._publisher.end_batch(window)

    def flush(self) -> None:
        """Block until the batch's messages are confirmed, and on a data directory, on disk.

        This has no effect with `confirm_publish=False`.

        Raises:
            MessageNacked: The broker rejected a message.
            MessageReturned: A mandatory message was unroutable and no callback handled it.
        """
        channel, window = self._blocks[-1][:2] if self._blocks else (self.producer.channel, None)
        has_outbox = channel._client.buffer is not None
        if window is not None:
            window.flush()
        if window is None or has_outbox:
            if has_outbox or channel._publisher.reports_failures:
                channel.wait_for_confirms()
        elif not (channel._lifecycle.closed or channel._lifecycle.session.closed):
            channel._publisher.wait_for_disk(window.timeout)
