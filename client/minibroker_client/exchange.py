"""The Kombu-compatible `Exchange` and `binding` declarations.

An exchange is a plain value until it is bound to a channel; `exchange(channel)` returns a bound
copy. Methods that contact the broker raise `NotBoundError` if there is no channel.

`nowait` is accepted for Kombu compatibility but ignored. Methods always wait for the broker's
reply, so that an error is raised by the call that caused it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

from minibroker.common.content_types import charset_of
from minibroker.wire.amqp.spec import ExchangeDeclare

from . import message as messages
from .abstract import Entity
from .channel import Channel, ConnectionLike
from .settings.spelling import suggest_keywords
from .transport.base import Arguments
from .transport.property_records import to_field_table

if TYPE_CHECKING:
    from .queue import Queue

TRANSIENT_DELIVERY_MODE = 1
PERSISTENT_DELIVERY_MODE = 2
DELIVERY_MODES = {"transient": TRANSIENT_DELIVERY_MODE, "persistent": PERSISTENT_DELIVERY_MODE}


def maybe_delivery_mode(
    mode: int | str | None,
    modes: dict[str, int] | None = None,
    default: int = PERSISTENT_DELIVERY_MODE,
) -> int:
    """Convert a delivery mode name or number to its number, or return `default` if it is unset.

    Raises:
        ValueError: The name is not in `modes`.
    """
    if not mode:
        return default
    if isinstance(mode, int):
        return mode
    try:
        return (modes or DELIVERY_MODES)[mode]
    except KeyError:
        raise ValueError(f"unknown delivery mode {mode!r}") from None


class Exchange(Entity):
    """The declaration of an exchange.

    Bind it to a channel with `exchange(channel)` before calling methods that contact the broker;
    see `Entity`. The default exchange (`name=""`) and `amq.*` exchanges are never declared.
    Arguments that are `None` or empty default to the class attribute of the same name.

    Args:
        name: The exchange name.
        type: The exchange type, such as `direct` (the default), `topic`, `fanout` or `headers`.
        channel: A channel or connection to bind the object to.
        arguments: Optional arguments, such as `alternate-exchange`.
        durable: Make the exchange survive a broker restart. Defaults to true.
        passive: Make `declare` only check that the exchange exists.
        auto_delete: Delete the exchange when its last binding is removed.
        delivery_mode: The default for messages published to this exchange: 1 or `"transient"`, or 2
            or `"persistent"`. Messages are persistent by default.
        no_declare: Never declare the exchange.
    """

    TRANSIENT_DELIVERY_MODE = TRANSIENT_DELIVERY_MODE
    PERSISTENT_DELIVERY_MODE = PERSISTENT_DELIVERY_MODE

    attrs: ClassVar[tuple[str, ...]] = (
        "name", "type", "arguments", "durable", "passive", "auto_delete", "delivery_mode",
        "no_declare",
    )  # fmt: skip

    type: str = "direct"
    durable: bool = True
    passive: bool = False
    auto_delete: bool = False
    no_declare: bool = False
    arguments: dict[str, Any] | None = None
    delivery_mode: int | None = None

    @suggest_keywords
    def __init__(  # noqa: PLR0913 -- Kombu's signature, its keyword arguments spelled out
        self,
        name: str = "",
        type: str = "",  # noqa: A002 -- Kombu's name
        channel: Channel | ConnectionLike | None = None,
        *,
        arguments: dict[str, Any] | None = None,
        durable: bool | None = None,
        passive: bool | None = None,
        auto_delete: bool | None = None,
        delivery_mode: int | str | None = None,
        no_declare: bool | None = None,
    ) -> None:
        self.name = name or self.name
        self.type = type or self.type
        self.arguments = self.arguments if arguments is None else arguments
        self.durable = self.durable if durable is None else bool(durable)
        self.passive = self.passive if passive is None else bool(passive)
        self.auto_delete = self.auto_delete if auto_delete is None else bool(auto_delete)
        self.no_declare = self.no_declare if no_declare is None else bool(no_declare)
        if delivery_mode is not None:
            self.delivery_mode = maybe_delivery_mode(delivery_mode)
        self.maybe_bind(channel)

    def declare(
        self,
        nowait: bool = False,
        passive: bool | None = None,
        channel: Channel | None = None,
    ) -> None:
        """Create the exchange, or check that an equivalent one exists.

        Args:
            nowait: Ignored.
            passive: Only check that the exchange exists. Defaults to the `passive` attribute.
            channel: The channel to use instead of the bound one.

        Raises:
            NotFound: The declaration is passive and the exchange does not exist.
            PreconditionFailed: The exchange exists with different properties.
        """
        if not self._needs_declaring:
            return
        (channel or self.channel).declare_exchange(
            self.name,
            self.type,
            passive=self.passive if passive is None else passive,
            durable=self.durable,
            auto_delete=self.auto_delete,
            arguments=self.arguments,
        )

    @property
    def _needs_declaring(self) -> bool:
        return bool(self.name) and not (self.no_declare or self.name.startswith("amq."))

    def _declaration(self) -> ExchangeDeclare:
        """Return the method that `declare` sends, for the clients that have no blocking channel."""
        return ExchangeDeclare(
            self.name, self.type, self.passive, self.durable, self.auto_delete,
            arguments=to_field_table(self.arguments),
        )  # fmt: skip

    def bind_to(
        self,
        exchange: Exchange | str = "",
        routing_key: str = "",
        arguments: Arguments = None,
        nowait: bool = False,
        channel: Channel | None = None,
    ) -> None:
        """Bind this exchange to a source exchange, so that it receives matching messages.

        Args:
            exchange: The source exchange or its name.
            routing_key: The binding key.
            arguments: Binding arguments.
            nowait: Ignored.
            channel: The channel to use instead of the bound one.
        """
        target = channel or self.channel
        target.bind_exchange(self.name, exchange_name(exchange), routing_key, arguments)

    def unbind_from(
        self,
        source: Exchange | str = "",
        routing_key: str = "",
        nowait: bool = False,
        arguments: Arguments = None,
        channel: Channel | None = None,
    ) -> None:
        """Remove a binding created by `bind_to`.

        Args:
            source: The source exchange or its name.
            routing_key: The key that the binding was created with.
            nowait: Ignored.
            arguments: The arguments that the binding was created with.
            channel: The channel to use instead of the bound one.
        """
        target = channel or self.channel
        target.unbind_exchange(self.name, exchange_name(source), routing_key, arguments)

    def Message(  # noqa: N802, PLR0913 -- Kombu's name and arguments
        self,
        body: Any,
        delivery_mode: int | str | None = None,
        properties: dict[str, Any] | None = None,
        *,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
    ) -> messages.Message:
        """Build a message for `publish`, without serializing the body.

        Args:
            body: The body. A `str` is encoded with `content_encoding`, or as UTF-8.
            delivery_mode: The delivery mode. Defaults to the exchange's.
            properties: Other AMQP properties, by name.
            priority: The message priority.
            content_type: The MIME type of the body.
            content_encoding: The character encoding of the body.
            headers: Application headers.

        Returns:
            The new message.
        """
        properties = dict(properties or {})
        properties["delivery_mode"] = maybe_delivery_mode(delivery_mode or self.delivery_mode)
        if priority is not None:
            properties["priority"] = priority
        if isinstance(body, str):
            content_encoding = content_encoding or charset_of(content_type)
            body = body.encode(content_encoding)
        return messages.Message(
            body,
            content_type=content_type,
            content_encoding=content_encoding,
            properties=properties,
            headers=headers,
        )

    def publish(
        self,
        message: messages.Message | str | bytes,
        routing_key: str | None = None,
        mandatory: bool | None = None,
        immediate: bool = False,
        exchange: Exchange | str | None = None,
    ) -> None:
        """Publish a message without serializing it. See `Channel.publish` for broker errors.

        Args:
            message: A message built by `Exchange.Message`, or a `str` or `bytes` body.
            routing_key: The routing key.
            mandatory: Report an unroutable message as an error. By default this is true for the
                default exchange, unless the message is a reply.
            immediate: Must be false.
            exchange: An exchange to publish to instead of this one.

        Raises:
            NotImplementedError: `immediate` is true. RabbitMQ removed that flag in 3.0.
        """
        if immediate:
            raise NotImplementedError("immediate=True is not supported here or by RabbitMQ")
        if not isinstance(message, messages.Message):
            message = self.Message(message)
        content = {
            "content_type": message.content_type,
            "content_encoding": message.content_encoding,
            "headers": message.headers or None,
        }
        self.channel.publish(
            exchange_name(exchange or self),
            routing_key or "",
            message._body_as_sent(),
            {**message.properties, **content},
            mandatory,
        )

    def delete(self, if_unused: bool = False, nowait: bool = False) -> None:
        """Delete the exchange.

        Args:
            if_unused: Delete the exchange only if it has no bindings.
            nowait: Ignored.

        Raises:
            PreconditionFailed: `if_unused` is set and the exchange has bindings.
        """
        self.channel.delete_exchange(self.name, if_unused)

    def binding(
        self,
        routing_key: str = "",
        arguments: Arguments = None,
        unbind_arguments: Arguments = None,
    ) -> binding:
        """Describe a binding to this exchange, without creating it on the broker.

        Args:
            routing_key: The binding key.
            arguments: Binding arguments.
            unbind_arguments: The arguments to send when unbinding.

        Returns:
            A `binding` for the `bindings` argument of `Queue`.
        """
        return binding(self, routing_key, arguments, unbind_arguments)

    @property
    def can_cache_declaration(self) -> bool:  # type: ignore[override]  # computed here
        """Whether one declaration per connection is enough. False for auto-delete exchanges."""
        return not self.auto_delete

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Exchange):
            return NotImplemented
        return self._attributes_equal(
            other, ("name", "type", "arguments", "durable", "auto_delete", "delivery_mode")
        )

    def __hash__(self) -> int:
        return hash(("exchange", self.name))

    def __str__(self) -> str:
        return f"Exchange {self.name or repr('')}({self.type})"


class binding:  # noqa: N801 -- Kombu's name
    """The declaration of a binding from an exchange to a queue or another exchange.

    Args:
        exchange: The source exchange.
        routing_key: The binding key.
        arguments: Binding arguments, for example for a headers exchange.
        unbind_arguments: The arguments that `unbind` sends.
    """

    def __init__(
        self,
        exchange: Exchange | None = None,
        routing_key: str = "",
        arguments: Arguments = None,
        unbind_arguments: Arguments = None,
    ) -> None:
        self.exchange = exchange
        self.routing_key = routing_key
        self.arguments = arguments
        self.unbind_arguments = unbind_arguments

    def declare(self, channel: Channel, nowait: bool = False) -> None:
        """Declare the source exchange, if the binding has one.

        Args:
            channel: The channel to use.
            nowait: Ignored.
        """
        if self.exchange is not None:
            self.exchange.declare(channel=channel)

    def bind(
        self, entity: Exchange | Queue, nowait: bool = False, channel: Channel | None = None
    ) -> None:
        """Create the binding on the broker.

        Args:
            entity: The destination queue or exchange.
            nowait: Ignored.
            channel: The channel to use. Defaults to the entity's channel.
        """
        entity.bind_to(self.exchange or "", self.routing_key, self.arguments, channel=channel)

    def unbind(
        self, entity: Exchange | Queue, nowait: bool = False, channel: Channel | None = None
    ) -> None:
        """Remove the binding from the broker.

        Args:
            entity: The destination queue or exchange.
            nowait: Ignored.
            channel: The channel to use. Defaults to the entity's channel.
        """
        entity.unbind_from(
            self.exchange or "",
            self.routing_key,
            arguments=self.unbind_arguments,
            channel=channel,
        )

    def as_dict(self, recurse: bool = False) -> dict[str, Any]:
        """Convert the binding to a dict.

        Args:
            recurse: Also convert the exchange to a dict.

        Returns:
            The binding's attributes, by name.
        """
        values = dict(vars(self))
        if recurse and self.exchange is not None:
            values["exchange"] = self.exchange.as_dict(recurse=True)
        return values

    def __repr__(self) -> str:
        return f"<binding: {exchange_name(self.exchange or '')}->{self.routing_key}>"


def exchange_name(exchange: Exchange | str) -> str:
    """Return the name of an exchange that is given as an `Exchange` or as a string."""
    return exchange if isinstance(exchange, str) else exchange.name
