"""Declares the queues, exchanges and bindings that a link needs, all as durable.

Existing queues and exchanges are left unchanged, whatever their type. Each is first declared
passively, which requires no permission.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import replace

from minibroker.wire.amqp.spec import ExchangeDeclare, MethodRecord, QueueBind, QueueDeclare

from ..exceptions import AccessRefused, NotFound, PreconditionFailed
from ..lifecycle.reply_texts import names_delayed_exchange
from ..transport.base import Connection as TransportConnection
from ..transport.base import Listener
from ..transport.property_records import to_field_table
from .link import SIDES, BridgeLink, sides_to_declare

logger = logging.getLogger("minibroker_client.bridge")


def with_directory_defaults(link: BridgeLink) -> BridgeLink:
    """Return the link with `declare` enabled for its `file://` ends, unless `declare` is set.

    This is the default for a dedicated bridge process. While that process has a data directory
    open, no other process can open it to declare anything.
    """
    if link.declare is not None:
        return link
    ends = zip(SIDES, (link._source_connection(), link._target_connection()), strict=True)
    return replace(link, declare=[side for side, end in ends if end.parameters.transport == "file"])


def declare(connection: TransportConnection, link: BridgeLink, side: str) -> None:
    """Declare the missing topology on one side of a link. Broker errors propagate."""
    enabled = side in sides_to_declare(link)
    if side == "to" and enabled:
        _declare_target(connection, link)
    elif side == "from" and (enabled or link.bindings or link.queue_arguments is not None):
        if _ensure_queue(connection, link.queue, link.queue_arguments or {}):
            _warn_of_new_source_queue(link)
        for exchange, keys in link.bindings.items():
            _ensure_exchange(connection, exchange)
            channel = connection.channel(Listener())
            for key in [keys] if isinstance(keys, str) else keys:
                channel.call(QueueBind(link.queue, exchange, key))
            channel.close()


def _warn_of_new_source_queue(link: BridgeLink) -> None:
    advice = (
        ""
        if link.bindings or link.queue_arguments
        else ". Check its name. If your application declares it, use --no-declare (declare = false)"
    )
    logger.warning(
        "bridge %s: the source queue %r did not exist, so the bridge has created it%s",
        link.name,
        link.queue,
        advice,
    )


def probe_delayed_exchange(connection: TransportConnection, exchange: str, link_name: str) -> bool:
    """Return whether an exchange is a delayed message exchange, or its type cannot be checked.

    AMQP has no query for the type, but the error for a conflicting declaration names it.
    """
    channel = connection.channel(Listener())
    channel.call(ExchangeDeclare(exchange, passive=True))  # never create it
    try:
        channel.call(ExchangeDeclare(exchange, "topic", durable=True))
    except PreconditionFailed as error:
        return names_delayed_exchange(error)
    except AccessRefused:
        logger.warning(
            "bridge %s: cannot check the type of exchange %r without the configure permission, so "
            "an unroutable message with an x-delay header is not detected", link_name, exchange,
        )  # fmt: skip
        return True
    channel.close()
    return False


def _declare_target(connection: TransportConnection, link: BridgeLink) -> None:
    if link.exchange:
        _ensure_exchange(connection, link.exchange)
        return
    keys = link.routing_keys.values() if link.routing_key is None else [link.routing_key]
    for key in dict.fromkeys(keys):
        _ensure_queue(connection, key, {})


def _ensure_queue(
    connection: TransportConnection, name: str, arguments: Mapping[str, object]
) -> bool:
    declaration = QueueDeclare(name, durable=True, arguments=to_field_table(arguments))
    return _declare_if_missing(connection, QueueDeclare(name, passive=True), declaration)


def _ensure_exchange(connection: TransportConnection, name: str) -> None:
    declaration = ExchangeDeclare(name, "topic", durable=True)
    _declare_if_missing(connection, ExchangeDeclare(name, passive=True), declaration)


def _declare_if_missing(
    connection: TransportConnection, passive: MethodRecord, declaration: MethodRecord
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
