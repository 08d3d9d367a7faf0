"""Declares the queues, exchanges and bindings that a link needs, all as durable.

Existing exchanges are left unchanged, whatever their type. Each queue and exchange is first
declared passively, which requires no permission.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace

from minibroker.jobs.features import BRIDGE_METHODS, features_of
from minibroker.wire.amqp.spec import (
    BasicQos,
    BridgeLimits,
    ExchangeDeclare,
    MethodRecord,
    QueueBind,
    QueueDeclare,
    QueueUnbind,
)
from minibroker.wire.properties import STREAM_OFFSET

from ..exceptions import NotFound, NotSupported, PreconditionFailed
from ..transport.base import ClientChannel, ClientConnection, Listener
from ..transport.declaration_scope import declaring
from ..transport.property_records import to_field_table
from .link import BridgeLink, LinkError, sides_to_declare
from .locations import locations_of
from .notes import Bindings, BrokerNotes, Notes, QueuedNotes

logger = logging.getLogger("minibroker_client.bridge")
DECLARE_HINT = "The link waits for it; to create it instead, use --declare (declare = ['from'])"
WITHOUT_STREAMS = "3.6.", "3.7.", "3.8."
"""The RabbitMQ versions that ignore a consumer's stream offset."""


def with_directory_defaults(link: BridgeLink) -> BridgeLink:
    """Return the link with `declare` enabled for a `file://` target, unless `declare` is set.

    This is the default for a dedicated bridge process. While that process has a data directory
    open, no other process can open it to declare anything.
    """
    if link.declare is None and link._target_connection().parameters.transport == "file":
        return replace(link, declare=["to"])
    return link


def has_bridge_methods(connection: ClientConnection) -> bool:
    """Return whether a connection leads to MiniBroker, over any protocol."""
    features = features_of(connection.server_properties)
    return connection.has_local_broker or BRIDGE_METHODS in features


def describes_source(link: BridgeLink) -> bool:
    """Return whether a link may create its source queue, and that queue's data directory."""
    is_enabled = "from" in sides_to_declare(link)
    return is_enabled or bool(link.bindings) or link.queue_arguments is not None


def bindings_of(link: BridgeLink) -> Bindings:
    """Return the exchange and key of each binding in a link's settings."""
    return frozenset(
        (exchange, key)
        for exchange, keys in link.bindings.items()
        for key in ([keys] if isinstance(keys, str) else keys)
    )


def declare_source(connection: ClientConnection, link: BridgeLink, is_first: bool) -> None:
    """Make the source queue and its bindings match a link's settings.

    `is_first` enables the checks that need not be repeated after a reconnect, and for which
    RabbitMQ logs an error.

    Raises:
        LinkError: The queue does not fit the settings. Other broker errors propagate.
    """
    channel = connection.channel(Listener())
    try:
        _find_or_create_source(connection, channel, link)
        if has_bridge_methods(connection):
            _update_on_minibroker(connection, channel, link)
        else:
            _update_elsewhere(connection, channel, link, is_first)
    except (PreconditionFailed, NotSupported) as error:
        raise LinkError(
            f"queue {link.queue!r} does not fit the link's settings: {error}"
        ) from error
    channel.close()


def _find_or_create_source(
    connection: ClientConnection, channel: ClientChannel, link: BridgeLink
) -> None:
    if describes_source(link):
        if _ensure_queue(connection, link.queue, link.queue_arguments or {}):
            logger.info("bridge %s: created the source queue %r", link.name, link.queue)
        return
    try:
        channel.call(QueueDeclare(link.queue, passive=True))
    except NotFound as error:
        raise NotFound(f"{error}. {DECLARE_HINT}") from error


def _update_on_minibroker(
    connection: ClientConnection, channel: ClientChannel, link: BridgeLink
) -> None:
    store = BrokerNotes(channel, link.queue)
    previous, arguments = store.read(), ""
    if link.queue_arguments is not None:
        table, arguments = to_field_table(link.queue_arguments), repr(dict(link.queue_arguments))
        if previous.arguments not in {"", arguments}:  # otherwise the limits are the application's
            channel.call(BridgeLimits(link.queue, table))
        channel.call(QueueDeclare(link.queue, durable=True, arguments=table))
    notes = _rebind(connection, channel, link, previous)
    if (notes := replace(notes, arguments=arguments or previous.arguments)) != previous:
        store.write(notes)


def _update_elsewhere(
    connection: ClientConnection, channel: ClientChannel, link: BridgeLink, is_first: bool
) -> None:
    if link.queue_arguments is not None:
        table = to_field_table(link.queue_arguments)
        channel.call(QueueDeclare(link.queue, durable=True, arguments=table))
    elif is_first and _is_rabbitmq_stream(connection, link.queue):
        raise LinkError(f"queue {link.queue!r} is a stream, which cannot be the source of a bridge")
    if is_first or link.bindings:
        store = QueuedNotes(connection, channel, link.queue)
        previous = store.read()
        if (notes := _rebind(connection, channel, link, previous)) != previous:
            store.write(notes)


def _rebind(
    connection: ClientConnection, channel: ClientChannel, link: BridgeLink, previous: Notes
) -> Notes:
    """Add the link's bindings, remove those that only the notes have, and return the new notes.

    A link without bindings leaves those of another link alone. Otherwise, notes with another name
    are this link's earlier ones, unless the queue has a consumer.
    """
    wanted = bindings_of(link)
    if not wanted and previous.link != link.name:
        return previous
    removed = sorted(previous.bindings - wanted)
    if removed and previous.link != link.name and _has_consumers(channel, link.queue):
        raise LinkError(
            f"link {previous.link!r} reads queue {link.queue!r} too, and would lose the bindings "
            f"{removed}: give both links the same bindings, or stop that link first"
        )
    for exchange in link.bindings:
        _ensure_exchange(connection, exchange)
    with declaring():
        for exchange, key in sorted(wanted):
            channel.call(QueueBind(link.queue, exchange, key))
    for exchange, key in removed:
        channel.call(QueueUnbind(link.queue, exchange, key))
        logger.info("bridge %s: removed the binding %r from exchange %r", link.name, key, exchange)
    return replace(previous, link=link.name, bindings=wanted)


def _has_consumers(channel: ClientChannel, queue: str) -> bool:
    return bool(channel.call(QueueDeclare(queue, passive=True)).consumer_count)


def _is_rabbitmq_stream(connection: ClientConnection, queue: str) -> bool:
    """Return whether a queue accepts a consumer with a stream offset, as only a stream does."""
    server = connection.server_properties
    if server.get("product") != "RabbitMQ" or str(server["version"]).startswith(WITHOUT_STREAMS):
        return False
    channel = connection.channel(Listener())
    channel.call(BasicQos(prefetch_count=1))
    try:
        channel.consume(queue, lambda _: None, arguments={STREAM_OFFSET: "next"})
    except PreconditionFailed:
        return False
    return True


def declare_target(connection: ClientConnection, link: BridgeLink) -> None:
    """Declare the target's missing exchange or queues, if the link's settings ask for that."""
    if "to" not in sides_to_declare(link):
        return
    if link.exchange:
        _ensure_exchange(connection, link.exchange)
        return
    keys = link.routing_keys.values() if link.routing_key is None else [link.routing_key]
    for key in dict.fromkeys(keys):
        _ensure_queue(connection, key, {})


def with_shared_bindings(links: Sequence[BridgeLink]) -> list[BridgeLink]:
    """Return the links, with the same bindings for all those that bind one source queue."""
    sources = [(each.queue, locations_of(each._source_connection())) for each in links]
    merged: dict[object, dict[str, list[str]]] = {source: {} for source in sources}
    for source, link in zip(sources, links, strict=True):
        for exchange, key in sorted(bindings_of(link)):
            merged[source].setdefault(exchange, []).append(key)
    return [
        replace(link, bindings=merged[source]) if link.bindings else link
        for source, link in zip(sources, links, strict=True)
    ]


def _ensure_queue(connection: ClientConnection, name: str, arguments: Mapping[str, object]) -> bool:
    declaration = QueueDeclare(name, durable=True, arguments=to_field_table(arguments))
    return _declare_if_missing(connection, QueueDeclare(name, passive=True), declaration)


def _ensure_exchange(connection: ClientConnection, name: str) -> None:
    declaration = ExchangeDeclare(name, "topic", durable=True)
    _declare_if_missing(connection, ExchangeDeclare(name, passive=True), declaration)


def _declare_if_missing(
    connection: ClientConnection, passive: MethodRecord, declaration: MethodRecord
) -> bool:
    """Return whether the queue or exchange was missing."""
    channel, was_missing = connection.channel(Listener()), False
    try:
        channel.call(passive)
    except NotFound:  # the error has closed the channel
        channel, was_missing = connection.channel(Listener()), True
        channel.call(declaration)
    channel.close()
    return was_missing
