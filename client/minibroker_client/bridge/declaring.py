"""Declares the queues, exchanges and bindings that a link needs, all as durable.

Existing queues and exchanges are left unchanged, whatever their type. Each is first declared
passively, which requires no permission.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from minibroker.wire.amqp.spec import ExchangeDeclare, MethodRecord, QueueBind, QueueDeclare

from ..exceptions import NotFound
from ..transport.base import Connection as TransportConnection
from ..transport.base import Listener
from ..transport.property_records import table_of
from .link import SIDES, BridgeLink, sides


def in_directories(link: BridgeLink) -> BridgeLink:
    """Return the link with `declare` enabled for its `file://` ends, unless `declare` is set.

    This is the default for a dedicated bridge process. While that process has a data directory
    open, no other process can open it to declare anything.
    """
    if link.declare is not None:
        return link
    ends = zip(SIDES, (link.source_connection(), link.target_connection()), strict=True)
    return replace(link, declare=[side for side, end in ends if end.parameters.transport == "file"])


def declare(connection: TransportConnection, link: BridgeLink, side: str) -> None:
    """Declare the missing topology on one side of a link. Broker errors propagate."""
    wanted = side in sides(link)
    if side == "to" and wanted:
        _target(connection, link)
    elif side == "from" and (wanted or link.bindings):
        _queue(connection, link.queue, link.queue_arguments or {})
        for exchange, keys in link.bindings.items():
            _exchange(connection, exchange)
            channel = connection.channel(Listener())
            for key in [keys] if isinstance(keys, str) else keys:
                channel.call(QueueBind(link.queue, exchange, key))
            channel.close()


def _target(connection: TransportConnection, link: BridgeLink) -> None:
    if link.exchange:
        _exchange(connection, link.exchange)
        return
    keys = link.routing_keys.values() if link.routing_key is None else [link.routing_key]
    for key in dict.fromkeys(keys):
        _queue(connection, key, {})


def _queue(connection: TransportConnection, name: str, arguments: Mapping[str, object]) -> None:
    made = QueueDeclare(name, durable=True, arguments=table_of(arguments))
    _unless_there(connection, QueueDeclare(name, passive=True), made)


def _exchange(connection: TransportConnection, name: str) -> None:
    made = ExchangeDeclare(name, "topic", durable=True)
    _unless_there(connection, ExchangeDeclare(name, passive=True), made)


def _unless_there(connection: TransportConnection, look: MethodRecord, make: MethodRecord) -> None:
    channel = connection.channel(Listener())
    try:
        channel.call(look)
    except NotFound:  # the error has closed the channel
        channel = connection.channel(Listener())
        channel.call(make)
    channel.close()
