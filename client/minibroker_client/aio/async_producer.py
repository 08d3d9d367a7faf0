"""Publishing for an event loop, with the bodies and properties of `minibroker_client.Producer`."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any

from ..exchange import maybe_delivery_mode
from ..producer import Producer as BlockingProducer
from ..transport.base import Arguments

if TYPE_CHECKING:
    from .async_channel import Channel


class Producer:
    """Publishes to an exchange through a channel. Declares nothing."""

    def __init__(
        self,
        channel: Channel,
        exchange: str = "",
        routing_key: str = "",
        serializer: str | None = None,
        compression: str | None = None,
    ) -> None:
        """The arguments are the defaults of `publish`."""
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
        mandatory: bool = False,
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
    ) -> None:
        """Publish a message, and return when it is confirmed, if the channel does confirms.

        The arguments are those of `minibroker_client.Producer.publish`; `exchange` and `reply_to`
        may be names or objects, `expiration` is in seconds. Raises as `Channel.publish`, and
        `EncodeError`.
        """
        outgoing = self._encoder.prepare(
            body, routing_key, exchange=exchange, mandatory=mandatory, timeout=timeout,
            serializer=serializer, compression=compression, content_type=content_type,
            content_encoding=content_encoding, headers=headers, delivery_mode=delivery_mode,
            priority=priority, expiration=expiration, correlation_id=correlation_id,
            reply_to=reply_to, message_id=message_id, type=type, timestamp=timestamp,
            user_id=user_id, app_id=app_id,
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
    """One that was declared, or the default one. `publish` is that of `Producer`."""

    def __init__(self, channel: Channel, name: str) -> None:
        super().__init__(channel, name)
        self.name = name

    async def bind(
        self, source: Exchange | str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Route from another exchange to this one."""
        await self.channel.bind_exchange(self.name, name_of(source), routing_key, arguments)

    async def unbind(
        self, source: Exchange | str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Undo `bind`."""
        await self.channel.unbind_exchange(self.name, name_of(source), routing_key, arguments)

    async def delete(self, if_unused: bool = False) -> None:
        """Delete it; with `if_unused` not when it has bindings."""
        await self.channel.delete_exchange(self.name, if_unused)

    def __repr__(self) -> str:
        return f"<Exchange {self.name!r}>"


def name_of(exchange: Exchange | str) -> str:
    """The name of an exchange that may be given as an object."""
    return exchange.name if isinstance(exchange, Exchange) else exchange
