"""Publishing for asyncio, with the same message encoding as `minibroker_client.Producer`."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any

from ..exchange import Exchange as ExchangeDefinition
from ..exchange import maybe_delivery_mode
from ..producer import Producer as BlockingProducer
from ..settings.sqs_arguments import DELAY_UNSUPPORTED
from ..transport import get_transport
from ..transport.base import Arguments

if TYPE_CHECKING:
    from .async_channel import Channel


class Producer:
    """A publisher for asyncio that serializes and compresses bodies. It declares nothing.

    Args:
        channel: The channel to publish on.
        exchange: The name of the exchange to publish to by default.
        routing_key: The default routing key.
        serializer: The default serializer. Without one, `bytes` and `str` are sent as they are and
            other values as JSON.
        compression: The default compression codec.
    """

    def __init__(
        self,
        channel: Channel,
        exchange: str = "",
        routing_key: str = "",
        serializer: str | None = None,
        compression: str | None = None,
    ) -> None:
        self.channel = channel
        self._encoder = BlockingProducer(
            None, exchange, routing_key, serializer, auto_declare=False, compression=compression
        )

    async def publish(  # noqa: PLR0913 -- the properties of AMQP spelled out
        self,
        body: Any,
        routing_key: str | None = None,
        *,
        exchange: Any = None,
        mandatory: bool | None = None,
        timeout: float | None = None,  # noqa: ASYNC109 -- as Channel.publish
        serializer: str | None = None,
        compression: str | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: Mapping[str, Any] | None = None,
        delivery_mode: int | str | None = None,
        priority: int | None = 0,
        expiration: float | None = None,
        correlation_id: str | None = None,
        reply_to: Any = None,
        message_id: str | None = None,
        type: str | None = None,  # noqa: A002 -- AMQP's name
        timestamp: datetime | int | None = None,
        user_id: str | None = None,
        app_id: str | None = None,
        cluster_id: str | None = None,
        MessageGroupId: str | None = None,  # noqa: N803 -- Kombu's name
        MessageDeduplicationId: str | None = None,  # noqa: N803 -- Kombu's name
        DelaySeconds: int | None = None,  # noqa: N803 -- Kombu's name
        delay_seconds: int | None = None,
        message_attributes: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> None:
        """Serialize and publish a message. In confirm mode, wait for the broker's confirm.

        Args:
            body: The value to send.
            routing_key: The routing key. Defaults to the producer's.
            exchange: The exchange or its name. Defaults to the producer's.
            mandatory: Report an unroutable message as an error. By default this is true for the
                default exchange, unless the message is a reply, and for a message that matches
                the binding of a queue that this connection has declared. A declared queue that
                has vanished is then declared again.
            timeout: Maximum time for the whole call, in seconds, including a reconnect and the
                confirm. The broker always has a second for its reply.
            serializer: The serializer name. Defaults to the producer's.
            compression: The compression codec. Defaults to the producer's.
            content_type: The MIME type. If it is given, `body` must be bytes or a string and is not
                serialized.
            content_encoding: The body's encoding, used with `content_type`.
            headers: Application headers.
            delivery_mode: 1 or `"transient"`, or 2 or `"persistent"` (the default).
            priority: The message priority, from 0 to 255.
            expiration: The message TTL, in seconds or as a `timedelta`.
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
            NotPublished: The timeout expired before the message was sent. It is never sent later.
            PublisherBlocked: The broker was still blocking publishers after `timeout`.
            TimeoutError: The confirm did not arrive in time. The message may still be delivered.
            MessageNacked: In confirm mode, the broker rejected the message.
            MessageReturned: In confirm mode, a mandatory message was unroutable and the channel has
                no `on_return` callback.
        """
        if delay_seconds or DelaySeconds:
            transport = get_transport(self.channel._client._urls[0].transport)
            if not transport.capabilities._is_backend:
                raise ValueError(DELAY_UNSUPPORTED)
        outgoing = self._encoder.prepare(
            body, routing_key, exchange=exchange, mandatory=mandatory, timeout=timeout,
            serializer=serializer, compression=compression, content_type=content_type,
            content_encoding=content_encoding, headers=headers, delivery_mode=delivery_mode,
            priority=priority, expiration=expiration, correlation_id=correlation_id,
            reply_to=reply_to, message_id=message_id, type=type, timestamp=timestamp,
            user_id=user_id, app_id=app_id, cluster_id=cluster_id, MessageGroupId=MessageGroupId,
            MessageDeduplicationId=MessageDeduplicationId, DelaySeconds=DelaySeconds,
            delay_seconds=delay_seconds, message_attributes=message_attributes,
        )  # fmt: skip
        target: Any = outgoing.exchange
        properties = outgoing.properties
        properties["delivery_mode"] = maybe_delivery_mode(
            properties["delivery_mode"] or getattr(target, "delivery_mode", None)
        )
        await self.channel.publish(
            getattr(target, "name", target), outgoing.routing_key, outgoing.body,
            properties, outgoing.mandatory, outgoing.timeout,
        )  # fmt: skip


class Exchange(Producer):
    """An exchange to publish to, from `Channel.declare_exchange` or `Channel.default_exchange`.

    Args:
        channel: The channel to use.
        name: The exchange name.
    """

    def __init__(self, channel: Channel, name: str) -> None:
        super().__init__(channel, name)
        self.name = name

    async def bind(
        self, source: Exchange | str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Bind this exchange to a source exchange, so that it receives matching messages.

        Args:
            source: The source exchange or its name.
            routing_key: The binding key.
            arguments: Binding arguments.
        """
        await self.channel.bind_exchange(self.name, name_of(source), routing_key, arguments)

    async def unbind(
        self, source: Exchange | str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Remove a binding created by `bind`.

        Args:
            source: The source exchange or its name.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
        """
        await self.channel.unbind_exchange(self.name, name_of(source), routing_key, arguments)

    async def delete(self, if_unused: bool = False) -> None:
        """Delete the exchange.

        Args:
            if_unused: Delete the exchange only if it has no bindings.

        Raises:
            PreconditionFailed: `if_unused` is set and the exchange has bindings.
        """
        await self.channel.delete_exchange(self.name, if_unused)

    def __repr__(self) -> str:
        return f"<Exchange {self.name!r}>"


def name_of(exchange: Exchange | ExchangeDefinition | str) -> str:
    """Return the name of an exchange that may be given as an object."""
    return exchange.name if isinstance(exchange, Exchange | ExchangeDefinition) else exchange
