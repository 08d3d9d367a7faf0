"""Messages that are addressed to one queue by name, and must not be dropped if it is missing."""

from __future__ import annotations

from minibroker.wire.amqp.spec import MethodRecord, QueueBind, QueueDeclare
from minibroker.wire.properties import has_delay

from ..transport.base import PropertyValues
from ..transport.property_records import reply_queues
from .topology import Topology

type OwnQueue = tuple[str, str, str]
"""The exchange and routing key of a `SimpleQueue`, and the name of its queue."""


def requires_queue(
    exchange: str,
    routing_key: str,
    properties: PropertyValues,
    topology: Topology,
    own: OwnQueue | None = None,
) -> bool:
    """Return whether a message is mandatory unless its publisher says otherwise.

    A reply's queue normally ends with a caller that has stopped waiting. A reply is therefore
    mandatory only if its queue can be declared again.
    """
    name = routing_key
    if exchange:
        if own is None or own[0] != exchange or own[1] != routing_key:
            return False
        if properties.headers and has_delay(properties.headers):  # RabbitMQ's plugin returns it
            return False
        name = own[2]
    elif name.__class__ is not str:  # an invalid key is left to the transport's error
        name = str(name)
    if name in reply_queues or name.startswith("amq."):
        return _can_recreate(topology.queues.get(name))
    return True


def _can_recreate(queue: QueueDeclare | None) -> bool:
    """Return whether a queue has a fixed name, and has not ended with its consumer."""
    return queue is not None and bool(queue.queue) and not (queue.exclusive or queue.auto_delete)


def redeclarations(topology: Topology, exchange: str, routing_key: str) -> list[MethodRecord]:
    """Return the methods that recreate the missing queue of a message. They may be empty."""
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
        if _can_recreate(topology.queues.get(name))
        for method in topology.declarations_of(name)
    ]
