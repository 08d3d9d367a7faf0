"""Messages that are addressed to one queue by name, and must not be dropped if it is missing."""

from __future__ import annotations

from minibroker.wire.amqp.spec import MethodRecord, QueueBind
from minibroker.wire.properties import has_delay

from ..transport.base import PropertyValues
from .topology import Topology


def requires_queue(
    exchange: str, routing_key: str, properties: PropertyValues, own: tuple[str, str] | None = None
) -> bool:
    """Return whether a message is mandatory unless its publisher says otherwise.

    `own` is the exchange and routing key that lead to the queue of a `SimpleQueue`. A reply is
    never mandatory, because its queue normally ends with a caller that has stopped waiting.
    """
    if exchange and (
        (exchange, routing_key) != own
        or (properties.headers and has_delay(properties.headers))  # RabbitMQ's plugin returns it
    ):
        return False
    if properties.correlation_id is not None and not properties.reply_to:
        return False
    return str(routing_key)[:4] != "amq."  # `str` leaves an invalid key to the transport's error


def redeclarations(topology: Topology, exchange: str, routing_key: str) -> list[MethodRecord]:
    """Return the methods that recreate the missing queue of a message. They may be empty.

    An exclusive or auto-delete queue is not recreated. It has ended with its consumer, and nothing
    would read or delete the new one.
    """
    names = [routing_key]
    if exchange:
        names = [
            each.queue
            for each in topology.bindings
            if isinstance(each, QueueBind)
            and (each.exchange, each.routing_key) == (exchange, routing_key)
        ]
    return [
        method
        for name in names
        if (queue := topology.queues.get(name)) is not None
        and queue.queue  # the broker would generate another name
        and not (queue.exclusive or queue.auto_delete)
        for method in topology.declarations_of(name)
    ]
