"""Declaring, binding, purging and deleting. `model/declare.py` validates these operations."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from ...errors import NotFound
from ...wire.fields import Table
from ..access import AnswerPending, ResourceKind
from ..arguments import QueueDeclaration, parse_name_prefix
from ..declare import normalize_name
from ..exchanges import ExchangeDeclaration
from ..queues.quorum import QuorumQueue

if TYPE_CHECKING:
    from . import Channel


SERVER_NAMED_PREFIX = "amq.gen-"
"""The prefix of server-named queues."""


class DeclareOk(NamedTuple):
    """The result of `declare_queue`: the queue's name, ready message count and consumer count."""

    queue: str
    message_count: int
    consumer_count: int


def declare_exchange(  # noqa: PLR0913 -- the fields of exchange.declare
    self: Channel,
    name: str,
    type: str = "direct",  # noqa: A002 -- AMQP's field name
    *,
    passive: bool = False,
    durable: bool = False,
    auto_delete: bool = False,
    internal: bool = False,
    arguments: Table | None = None,
) -> None:
    """Create an exchange, or verify that an equivalent one exists (`exchange.declare`).

    Args:
        name: The exchange name: at most 255 bytes of UTF-8, not starting with `amq.`.
        type: `direct`, `fanout`, `topic`, `headers`, `x-consistent-hash` or
            `x-delayed-message`. Newer profiles add `x-local-random` and `x-modulus-hash`.
        passive: Only check that the exchange exists.
        durable: Keep the exchange across restarts of a broker with a data directory.
        auto_delete: Delete the exchange when its last binding is removed.
        internal: Accept messages only from other exchanges, not from clients.
        arguments: `alternate-exchange` and any arguments of the exchange type.

    Raises:
        NotFound: `passive` is set and the exchange does not exist.
        PreconditionFailed: The exchange exists with different settings, or the arguments are
            invalid.
        AccessRefused: The name is reserved, or the user lacks permission.
    """
    with self.lock:
        self._ensure_open()
        self.vhost.declarations.declare_exchange(
            ExchangeDeclaration(name, type, durable, auto_delete, internal, arguments or {}),
            self.connection,
            passive,
        )


def delete_exchange(self: Channel, name: str, if_unused: bool = False) -> None:
    """Delete an exchange (`exchange.delete`). A missing exchange is not an error.

    Args:
        name: The exchange name.
        if_unused: Delete the exchange only if it is not the source of any binding.

    Raises:
        PreconditionFailed: `if_unused` is set and the exchange has bindings.
        AccessRefused: The exchange is predeclared, or the user lacks permission.
    """
    self.connection._await_overdue(name)
    with self.lock:
        self._ensure_open()
        self.vhost.declarations.delete_exchange(name, self.connection, if_unused)


def declare_queue(  # noqa: PLR0913 -- the fields of queue.declare
    self: Channel,
    name: str = "",
    *,
    passive: bool = False,
    durable: bool = False,
    exclusive: bool = False,
    auto_delete: bool = False,
    arguments: Table | None = None,
) -> DeclareOk:
    """Create a queue, or verify that an equivalent one exists (`queue.declare`).

    Args:
        name: The queue name, at most 255 bytes of UTF-8. If empty, the broker generates one.
        passive: Only check that the queue exists.
        durable: Keep the queue across restarts of a broker with a data directory.
        exclusive: Restrict the queue to this connection, and delete it when that closes.
        auto_delete: Delete the queue when its last consumer is cancelled.
        arguments: RabbitMQ's optional queue arguments, such as `x-message-ttl`.

    Returns:
        A named tuple of `queue`, `message_count` and `consumer_count`.

    Raises:
        NotFound: `passive` is set and the queue does not exist.
        PreconditionFailed: The queue exists with different settings, or the arguments are
            invalid.
        ResourceLocked: The queue is exclusive to another connection.
        AccessRefused: The name is reserved, or the user lacks permission.
    """
    if not self.connection._probes_queues:  # a worker or a sender of jobs needs no count
        self.connection._await_overdue(name, "count")
    with self.lock:
        self._ensure_open()
        name = normalize_name("queue name", name)
        server_named, suffix = not name and not passive, ""
        declaration = QueueDeclaration(
            name,
            durable=durable,
            exclusive=exclusive,
            auto_delete=auto_delete,
            arguments=arguments or {},
            vhost=self.vhost.name,
            server_named=server_named,
        )
        if server_named:
            prefix = parse_name_prefix(declaration, self.vhost.profile)
            suffix = self._pending_suffix or self.vhost.broker.unique_name()
            declaration.name = (prefix or SERVER_NAMED_PREFIX) + suffix
            self._pending_suffix = ""
        try:
            queue = self.vhost.declarations.declare_queue(declaration, self.connection, passive)
        except AnswerPending:
            self._pending_suffix = suffix
            raise
        self._last_queue = declaration.name
        if queue is None:
            return DeclareOk(declaration.name, 0, 1)
        consumers = len(queue.consumers)
        if type(queue) is QuorumQueue:
            consumers = queue.holders.count(queue)
        return DeclareOk(queue.name, queue.ready_count, consumers)


def _resolve_queue_name(self: Channel, name: str) -> str:
    """Return `name`, or the queue last declared on this channel if `name` is empty."""
    if name:
        return name
    if not self._last_queue:
        raise NotFound("no previously declared queue")
    return self._last_queue


def delete_queue(self: Channel, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
    """Delete a queue (`queue.delete`). A missing queue is not an error.

    Args:
        name: The queue name. Empty means the queue last declared on this channel.
        if_unused: Delete the queue only if it has no consumers.
        if_empty: Delete the queue only if it has no ready messages.

    Returns:
        The number of ready messages that were deleted; 0 for a missing queue or a stream.

    Raises:
        PreconditionFailed: The `if_unused` or `if_empty` condition does not hold.
        NotImplementedByBroker: Either condition is set for a quorum queue.
        ResourceLocked: The queue is exclusive to another connection.
        AccessRefused: The user lacks permission.
    """
    self.connection._await_overdue(name or self._last_queue)
    with self.lock:
        self._ensure_open()
        return self.vhost.declarations.delete_queue(
            self._resolve_queue_name(name), self.connection, if_unused, if_empty
        )


def purge_queue(self: Channel, name: str) -> int:
    """Remove all ready messages from a queue (`queue.purge`). Unacked messages remain.

    Args:
        name: The queue name. Empty means the queue last declared on this channel.

    Returns:
        The number of messages removed.

    Raises:
        NotFound: The queue does not exist.
        NotImplementedByBroker: The queue is a stream.
        ResourceLocked: The queue is exclusive to another connection.
        AccessRefused: The user lacks permission.
    """
    self.connection._await_overdue(name or self._last_queue)
    with self.lock:
        self._ensure_open()
        return self.vhost.declarations.purge_queue(self._resolve_queue_name(name), self.connection)


def bind_queue(
    self: Channel, queue: str, exchange: str, routing_key: str = "", arguments: Table | None = None
) -> None:
    """Bind a queue to an exchange (`queue.bind`). Repeating a binding has no effect.

    Args:
        queue: The queue name. Empty means the queue last declared on this channel.
        exchange: The exchange name.
        routing_key: The binding key. If it and `queue` are both empty, the queue's name is
            used.
        arguments: Binding arguments, such as the headers to match in a headers exchange.

    Raises:
        NotFound: The queue or the exchange does not exist.
        PreconditionFailed: The key or the arguments are invalid for the exchange type.
        ResourceLocked: The queue is exclusive to another connection.
        AccessRefused: The exchange is the default exchange, or the user lacks permission.
    """
    with self.lock:
        self._ensure_open()
        name = self._resolve_queue_name(queue)
        key = routing_key if queue or routing_key else name
        self._bind("queue", name, exchange, key, arguments or {})


def unbind_queue(
    self: Channel, queue: str, exchange: str, routing_key: str = "", arguments: Table | None = None
) -> None:
    """Remove a queue binding (`queue.unbind`). A missing binding is not an error.

    Args:
        queue: The queue name. Empty means the queue last declared on this channel.
        exchange: The exchange name.
        routing_key: The binding key. If it and `queue` are both empty, the queue's name is
            used.
        arguments: The arguments that the binding was created with.

    Raises:
        ResourceLocked: The binding exists and the queue is exclusive to another connection.
        AccessRefused: The exchange is the default exchange, or the user lacks permission.
    """
    with self.lock:
        self._ensure_open()
        name = self._resolve_queue_name(queue)
        key = routing_key if queue or routing_key else name
        self.vhost.declarations.unbind(
            "queue", name, exchange, key, arguments or {}, self.connection
        )


def bind_exchange(
    self: Channel,
    destination: str,
    source: str,
    routing_key: str = "",
    arguments: Table | None = None,
) -> None:
    """Bind an exchange to another exchange (`exchange.bind`).

    Args:
        destination: The exchange that receives the matching messages.
        source: The exchange that the messages come from.
        routing_key: The binding key.
        arguments: Binding arguments, such as the headers to match in a headers exchange.

    Raises:
        NotFound: One of the exchanges does not exist.
        PreconditionFailed: The key or the arguments are invalid for the source's type.
        AccessRefused: One exchange is the default exchange, or the user lacks permission.
    """
    with self.lock:
        self._ensure_open()
        self._bind("exchange", destination, source, routing_key, arguments or {})


def _bind(
    self: Channel, kind: ResourceKind, destination: str, source: str, key: str, arguments: Table
) -> None:
    vhost = self.vhost
    new = vhost.declarations.validate_binding(
        kind, destination, source, key, arguments, self.connection
    )
    vhost.bind(new.source, new.destination, key, new.arguments)


def unbind_exchange(
    self: Channel,
    destination: str,
    source: str,
    routing_key: str = "",
    arguments: Table | None = None,
) -> None:
    """Remove a binding between exchanges (`exchange.unbind`). A missing one is not an error.

    Args:
        destination: The binding's destination exchange.
        source: The binding's source exchange.
        routing_key: The binding key.
        arguments: The arguments that the binding was created with.

    Raises:
        AccessRefused: One exchange is the default exchange, or the user lacks permission.
    """
    with self.lock:
        self._ensure_open()
        self.vhost.declarations.unbind(
            "exchange", destination, source, routing_key, arguments or {}, self.connection
        )
