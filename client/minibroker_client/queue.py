"""The Kombu-compatible `Queue` declaration.

`nowait` is accepted for Kombu compatibility but ignored. Methods always wait for the broker's
reply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, ClassVar

from minibroker.wire.amqp.spec import ExchangeDeclare, QueueBind, QueueDeclare

from .abstract import Entity, as_dict_value
from .channel import Channel, ConnectionLike
from .exceptions import ContentDisallowed
from .exchange import Exchange, binding, exchange_name
from .message import Message
from .serialization import prepare_accept_content
from .settings.queue_arguments import SETTINGS, to_rabbitmq_queue_arguments
from .settings.spelling import suggest_keywords
from .transport.base import Arguments, Declared
from .transport.declaration_scope import declaring
from .transport.property_records import to_field_table


class Queue(Entity):
    """The declaration of a queue and its bindings.

    Bind it to a channel with `queue(channel)` before calling methods that contact the broker; see
    `Entity`. Arguments that are `None` or empty default to the class attribute of the same name.

    Args:
        name: The queue name. If it is empty, the broker generates one and `declare` stores it.
        exchange: The exchange to bind to, its name, or a list of `binding` objects. Defaults to
            AMQP's default exchange.
        routing_key: The binding key for `exchange`.
        channel: A channel or connection to bind the object to.
        bindings: A list of `binding` objects. If it is given, `exchange` and `routing_key` create
            no binding, so list every binding here.
        on_declared: Called with `(name, message_count, consumer_count)` after each declaration.
        queue_arguments: Raw queue arguments, such as `x-queue-type`.
        binding_arguments: Arguments for the binding to `exchange`.
        consumer_arguments: Arguments for consumers of this queue, such as `x-stream-offset`.
        durable: Make the queue survive a broker restart. Defaults to true.
        exclusive: Restrict the queue to the declaring connection. Implies `auto_delete`.
        auto_delete: Delete the queue when its last consumer is cancelled.
        no_ack: Use auto-ack mode by default when consuming or fetching.
        alias: A name for the application's own use. It is not sent to the broker.
        no_declare: Make `declare` do nothing.
        expires: Delete the queue after it has been unused for this many seconds.
        message_ttl: The TTL of messages in the queue, in seconds.
        max_length: The maximum number of ready messages.
        max_length_bytes: The maximum total size of the bodies of ready messages.
        max_priority: The highest priority that the queue supports.
        dead_letter_exchange: The exchange that receives rejected and expired messages, or its
            name. An `Exchange` is declared with the queue. `""` is the default exchange.
        dead_letter_routing_key: The routing key of dead letters. By default, they keep their own.
    """

    ContentDisallowed = ContentDisallowed

    attrs: ClassVar[tuple[str, ...]] = (
        "name", "exchange", "routing_key", "queue_arguments", "binding_arguments",
        "consumer_arguments", "durable", "exclusive", "auto_delete", "no_ack", "alias", "bindings",
        "no_declare", "expires", "message_ttl", "max_length", "max_length_bytes", "max_priority",
    )  # fmt: skip

    exchange: Exchange | None = None
    routing_key: str = ""
    durable: bool = True
    exclusive: bool = False
    auto_delete: bool = False
    no_ack: bool = False
    no_declare: bool = False
    alias: str | None = None
    queue_arguments: dict[str, Any] | None = None
    binding_arguments: dict[str, Any] | None = None
    consumer_arguments: dict[str, Any] | None = None
    expires: float | None = None
    message_ttl: float | None = None
    max_length: int | None = None
    max_length_bytes: int | None = None
    max_priority: int | None = None
    dead_letter_exchange: Exchange | str | None = None
    dead_letter_routing_key: str | None = None

    @suggest_keywords
    def __init__(  # noqa: PLR0913 -- Kombu's signature, its keyword arguments spelled out
        self,
        name: str = "",
        exchange: Exchange | str | Iterable[binding] | None = None,
        routing_key: str = "",
        channel: Channel | ConnectionLike | None = None,
        bindings: Iterable[binding] | None = None,
        on_declared: Callable[[str, int, int], object] | None = None,
        *,
        queue_arguments: dict[str, Any] | None = None,
        binding_arguments: dict[str, Any] | None = None,
        consumer_arguments: dict[str, Any] | None = None,
        durable: bool | None = None,
        exclusive: bool | None = None,
        auto_delete: bool | None = None,
        no_ack: bool | None = None,
        alias: str | None = None,
        no_declare: bool | None = None,
        expires: float | None = None,
        message_ttl: float | None = None,
        max_length: int | None = None,
        max_length_bytes: int | None = None,
        max_priority: int | None = None,
        dead_letter_exchange: Exchange | str | None = None,
        dead_letter_routing_key: str | None = None,
    ) -> None:
        given = {
            "name": name or None, "routing_key": routing_key or None, "durable": durable,
            "exclusive": exclusive, "auto_delete": auto_delete, "no_ack": no_ack, "alias": alias,
            "no_declare": no_declare, "queue_arguments": queue_arguments,
            "binding_arguments": binding_arguments, "consumer_arguments": consumer_arguments,
            "expires": expires, "message_ttl": message_ttl, "max_length": max_length,
            "max_length_bytes": max_length_bytes, "max_priority": max_priority,
            "dead_letter_exchange": dead_letter_exchange,
            "dead_letter_routing_key": dead_letter_routing_key,
        }  # fmt: skip
        self.__dict__.update((key, value) for key, value in given.items() if value is not None)
        self.bindings = list(bindings or ())
        self.on_declared = on_declared
        self._set_exchange(exchange)
        if self.exclusive:
            self.auto_delete = True
        self.maybe_bind(channel)

    def _set_exchange(self, exchange: Exchange | str | Iterable[binding] | None) -> None:
        if isinstance(exchange, str):
            self.exchange = Exchange(exchange)
        elif isinstance(exchange, Exchange):
            self.exchange = exchange
        elif exchange is not None:
            self.bindings.extend(exchange)
        if self.bindings:
            self.exchange = None
        elif self.exchange is None:
            self.exchange = Exchange("")

    def when_bound(self) -> None:
        """Bind the queue's `Exchange` object to the same channel as the queue."""
        if self.exchange is not None and self._channel is not None:
            self.exchange = self.exchange.bind(self._channel)

    def declare(self, nowait: bool = False, channel: Channel | None = None) -> str:
        """Declare the queue with its exchanges and bindings.

        Args:
            nowait: Ignored.
            channel: The channel to use instead of the bound one.

        Returns:
            The queue name.

        Raises:
            PreconditionFailed: The queue or an exchange exists with different properties.
        """
        if self.no_declare:
            return self.name
        target = channel or self.channel
        if self.exchange is not None:
            self.exchange.declare(channel=target)
        if isinstance(self.dead_letter_exchange, Exchange):
            self.dead_letter_exchange.declare(channel=target)
        self.queue_declare(channel=target)
        with declaring():
            if self.exchange is not None and self.exchange.name:
                self.queue_bind(channel=target)
            for each in self.bindings:
                each.declare(target)
                each.bind(self, channel=target)
        return self.name

    def queue_declare(
        self, nowait: bool = False, passive: bool = False, channel: Channel | None = None
    ) -> Declared:
        """Declare only the queue, without its exchanges and bindings.

        Args:
            nowait: Ignored.
            passive: Only check that the queue exists.
            channel: The channel to use instead of the bound one.

        Returns:
            The named tuple `(queue, message_count, consumer_count)`, counting ready messages.

        Raises:
            NotFound: `passive` is set and the queue does not exist.
            PreconditionFailed: The queue exists with different properties.
        """
        target = channel or self.channel
        declared = target.declare_queue(
            self.name,
            passive=passive,
            durable=self.durable,
            exclusive=self.exclusive,
            auto_delete=self.auto_delete,
            arguments=self._arguments(),
        )
        if not self.name:
            self.name = declared.queue
        if self.on_declared is not None:
            self.on_declared(*declared)
        return declared

    def _arguments(self) -> dict[str, Any] | None:
        options = {name: getattr(self, name) for name in SETTINGS}
        if isinstance(self.dead_letter_exchange, Exchange):
            options["dead_letter_exchange"] = self.dead_letter_exchange.name
        return to_rabbitmq_queue_arguments(self.queue_arguments, **options) or None

    # The steps of `declare` as methods, for the clients that have no blocking channel.

    def _declaration(self) -> QueueDeclare:
        return QueueDeclare(
            self.name, False, self.durable, self.exclusive, self.auto_delete,
            arguments=to_field_table(self._arguments()),
        )  # fmt: skip

    def _exchange_declarations(self) -> list[ExchangeDeclare]:
        sources = (each.exchange for each in self.bindings)
        return [
            each._declaration()
            for each in (self.exchange, self.dead_letter_exchange, *sources)
            if isinstance(each, Exchange) and each._needs_declaring
        ]

    def _binding_methods(self, name: str) -> list[QueueBind]:
        own = binding(self.exchange, self.routing_key, self.binding_arguments)
        return [
            QueueBind(name, source, each.routing_key, arguments=to_field_table(each.arguments))
            for each in (own, *self.bindings)
            if (source := exchange_name(each.exchange or ""))
        ]

    def queue_bind(self, nowait: bool = False, channel: Channel | None = None) -> None:
        """Bind the queue to its own exchange with its routing key.

        Args:
            nowait: Ignored.
            channel: The channel to use instead of the bound one.
        """
        self.bind_to(self.exchange or "", self.routing_key, self.binding_arguments, channel=channel)

    def bind_to(
        self,
        exchange: Exchange | str = "",
        routing_key: str = "",
        arguments: Arguments = None,
        nowait: bool = False,
        channel: Channel | None = None,
    ) -> None:
        """Bind the queue to an exchange.

        Args:
            exchange: The exchange or its name.
            routing_key: The binding key.
            arguments: Binding arguments.
            nowait: Ignored.
            channel: The channel to use instead of the bound one.
        """
        target = channel or self.channel
        target.bind_queue(self.name, exchange_name(exchange), routing_key, arguments)

    def queue_unbind(
        self,
        arguments: Arguments = None,
        nowait: bool = False,
        channel: Channel | None = None,
    ) -> None:
        """Remove the binding created by `queue_bind`.

        Args:
            arguments: The arguments that the binding was created with.
            nowait: Ignored.
            channel: The channel to use instead of the bound one.
        """
        self.unbind_from(self.exchange or "", self.routing_key, arguments, channel=channel)

    def unbind_from(
        self,
        exchange: Exchange | str = "",
        routing_key: str = "",
        arguments: Arguments = None,
        nowait: bool = False,
        channel: Channel | None = None,
    ) -> None:
        """Remove a binding between the queue and an exchange.

        Args:
            exchange: The exchange or its name.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
            nowait: Ignored.
            channel: The channel to use instead of the bound one.
        """
        target = channel or self.channel
        target.unbind_queue(self.name, exchange_name(exchange), routing_key, arguments)

    def get(
        self, no_ack: bool | None = None, accept: Iterable[str] | None = None
    ) -> Message | None:
        """Fetch one message without waiting for one to arrive.

        Args:
            no_ack: Use auto-ack mode. Defaults to the queue's `no_ack` attribute.
            accept: The content types or serializer names that the message may decode.

        Returns:
            The first ready message, or `None` if the queue is empty.

        Raises:
            NotFound: The queue does not exist.
            SerializationError: The body cannot be decompressed.
        """
        channel = self._channel
        if type(channel) is not Channel:  # the property would add 5% to an in-process `get`
            channel = self.channel
        message = channel.get(self.name, self.no_ack if no_ack is None else no_ack)
        if message is not None:
            if message._decompression_failed():
                message._reraise_error()
            if accept is not None:
                message.accept = prepare_accept_content(accept)
        return message

    def purge(self, nowait: bool = False) -> int:
        """Remove all ready messages from the queue.

        Args:
            nowait: Ignored.

        Returns:
            The number of messages removed.
        """
        return self.channel.purge_queue(self.name)

    def consume(
        self,
        consumer_tag: str = "",
        callback: Callable[[Message], object] | None = None,
        no_ack: bool | None = None,
        nowait: bool = False,
        on_cancel: Callable[[str], object] | None = None,
    ) -> str:
        """Start a consumer on the queue.

        Args:
            consumer_tag: The consumer tag. If it is empty, one is generated.
            callback: Called from `drain_events` with each message. Required.
            no_ack: Use auto-ack mode. Defaults to the queue's `no_ack` attribute.
            nowait: Ignored.
            on_cancel: Called with the consumer tag if the broker cancels the consumer, for example
                because the queue was deleted.

        Returns:
            The consumer tag.

        Raises:
            TypeError: `callback` is missing.
        """
        if callback is None:
            raise TypeError("consume() requires a callback")
        return self.channel.basic_consume(
            self.name,
            consumer_tag,
            no_ack=self.no_ack if no_ack is None else no_ack,
            callback=callback,
            arguments=self.consumer_arguments,
            on_cancel=on_cancel,
        )

    def cancel(self, consumer_tag: str) -> None:
        """Cancel a consumer.

        Args:
            consumer_tag: The tag that `consume` returned.
        """
        self.channel.cancel(consumer_tag)

    def delete(self, if_unused: bool = False, if_empty: bool = False, nowait: bool = False) -> int:
        """Delete the queue.

        Args:
            if_unused: Delete the queue only if it has no consumers.
            if_empty: Delete the queue only if it has no messages.
            nowait: Ignored.

        Returns:
            The number of messages deleted with the queue.

        Raises:
            PreconditionFailed: The `if_unused` or `if_empty` condition is not met.
        """
        return self.channel.delete_queue(self.name, if_unused, if_empty)

    @property
    def can_cache_declaration(self) -> bool:  # type: ignore[override]  # computed here
        """Whether one declaration per connection is enough. False if auto-delete or expiring."""
        expiring = self.expires is not None or "x-expires" in (self.queue_arguments or {})
        return not expiring and not self.auto_delete

    @classmethod
    def from_dict(cls, queue: str, **options: Any) -> Queue:
        """Build a queue and its exchange from flat configuration options, with Kombu's names.

        Args:
            queue: The queue name.
            **options: Arguments for `Queue`, and `exchange_type`, `exchange_arguments` and
                `delivery_mode` for the exchange. `durable` and `auto_delete` apply to both, unless
                a variant with the prefix `exchange_` or `queue_` overrides them. `binding_key`
                overrides `routing_key`.

        Returns:
            The new, unbound queue.

        Raises:
            TypeError: An option is unknown.
        """
        exchange = Exchange(
            options.pop("exchange", None) or "",
            options.pop("exchange_type", None) or "",
            arguments=options.pop("exchange_arguments", None),
            durable=_first_not_none(options.pop("exchange_durable", None), options.get("durable")),
            auto_delete=_first_not_none(
                options.pop("exchange_auto_delete", None), options.get("auto_delete")
            ),
            delivery_mode=options.pop("delivery_mode", None),
        )
        options["durable"] = _first_not_none(
            options.pop("queue_durable", None), options.get("durable")
        )
        options["auto_delete"] = _first_not_none(
            options.pop("queue_auto_delete", None), options.get("auto_delete")
        )
        key = options.pop("routing_key", None)
        return cls(queue, exchange, options.pop("binding_key", None) or key or "", **options)

    def as_dict(self, recurse: bool = False) -> dict[str, Any]:
        """Convert the queue to a dict.

        Args:
            recurse: Also convert nested exchanges and bindings.

        Returns:
            The attributes listed in `attrs`, by name, and the dead-letter options that are set.
        """
        values = super().as_dict(recurse)
        for name in ("dead_letter_exchange", "dead_letter_routing_key"):
            if (value := getattr(self, name)) is not None:
                values[name] = as_dict_value(value, recurse)
        return values

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Queue):
            return NotImplemented
        return self._attributes_equal(
            other,
            (
                "name", "exchange", "routing_key", "queue_arguments", "binding_arguments",
                "consumer_arguments", "durable", "exclusive", "auto_delete",
            ),
        )  # fmt: skip

    def __hash__(self) -> int:
        return hash(("queue", self.name))

    def __getstate__(self) -> dict[str, Any]:
        state = super().__getstate__()
        state["on_declared"] = None
        return state

    def __str__(self) -> str:
        return f"Queue {self.name or repr('')} -> {self.exchange!s} -> {self.routing_key!r}"


def _first_not_none(value: Any, other: Any) -> Any:
    return other if value is None else value
