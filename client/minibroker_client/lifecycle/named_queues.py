"""Messages that are meant for a named queue, and must not be dropped if that queue is missing.

Such a message is mandatory by default. If the broker returns it, the client declares the queue
again and repeats the publish. Any other message that reaches no queue is an event without
subscribers, which the broker drops.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any

from minibroker.wire.amqp.spec import MethodRecord, QueueBind, QueueDeclare
from minibroker.wire.properties import has_delay

from ..transport.base import PropertyValues
from ..transport.property_records import reply_queues
from .topology import ANY_PATTERN, Topology

type OwnQueue = tuple[str, str, str]
"""An exchange, a routing key, and the name of the queue that they are meant to lead to."""
PREDECLARED_TYPES = {
    "amq.direct": "direct", "amq.topic": "topic", "amq.fanout": "fanout",
    "amq.headers": "headers", "amq.match": "headers",
}  # fmt: skip
KEYLESS_TYPES = "fanout", "headers"
SCALARS = str, bytes, int, float
MAX_CACHED_ROUTES = 4096


def declared_destination(
    exchange: str,
    routing_key: str,
    properties: PropertyValues,
    topology: Topology,
    queues: Container[str],
) -> OwnQueue | None:
    """Return one of `queues` that this connection has declared and bound to receive a message.

    A queue that is meant to end, with its consumers or its connection, does not count.
    """
    if not (exchange and isinstance(routing_key, str)):
        return None
    kind = _type_of(topology, exchange)
    for each in _bindings_for(topology, exchange, routing_key):
        if each.queue not in queues:
            continue
        if kind == "headers":
            is_match = _headers_match(each.arguments, properties.headers or {})
        elif kind is None:  # without arguments, an equal key matches in every standard type
            is_match = not each.arguments
        else:
            is_match = kind in {"direct", "topic", "fanout"}
        if is_match:
            return exchange, routing_key, each.queue
    return None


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
        names = [each.queue for each in _bindings_for(topology, exchange, routing_key)]
    return [
        method
        for name in dict.fromkeys(names)
        if _can_recreate(topology.queues.get(name))
        for method in topology.declarations_of(name)
    ]


def _bindings_for(topology: Topology, exchange: str, routing_key: str) -> list[QueueBind]:
    """Return the bindings that match a routing key, and whose queues can be declared again."""
    kind, cache = _type_of(topology, exchange), topology.matches
    route = exchange, "" if kind in KEYLESS_TYPES else routing_key
    if (matches := cache.get(route)) is not None:
        return matches
    if kind in KEYLESS_TYPES:
        bindings = topology.bindings_at((False, exchange))
    else:
        bindings = [
            each
            for key in dict.fromkeys((routing_key, ANY_PATTERN))
            for each in topology.bindings_at((exchange, key))
            if each.routing_key == routing_key
            or (kind == "topic" and topic_matches(each.routing_key, routing_key))
        ]
    if len(cache) >= MAX_CACHED_ROUTES:
        cache.clear()
    matches = cache[route] = [
        each
        for each in bindings
        if isinstance(each, QueueBind) and _can_recreate(topology.queues.get(each.queue))
    ]
    return matches


def _type_of(topology: Topology, exchange: str) -> str | None:
    declared = topology.exchanges.get(exchange)
    return PREDECLARED_TYPES.get(exchange) if declared is None else declared.type


def topic_matches(pattern: str, routing_key: str) -> bool:
    """Return whether a routing key matches a topic pattern (AMQP 0-9-1 section 3.1.3.3)."""
    words = routing_key.split(".") if routing_key else []
    reached = [0]  # the numbers of words that the pattern so far can match, in ascending order
    for part in pattern.split(".") if pattern else ():
        if part == "#":
            reached = list(range(reached[0], len(words) + 1))
        else:
            reached = [at + 1 for at in reached if at < len(words) and part in {"*", words[at]}]
        if not reached:
            return False
    return reached[-1] == len(words)


def _headers_match(arguments: Mapping[str, Any], headers: Mapping[str, Any]) -> bool:
    """Return whether headers match a binding on every broker. Brokers differ on other values."""
    mode = str(arguments.get("x-match", "all"))
    results = [
        name in headers and (value is None or _is_same_scalar(value, headers[name]))
        for name, value in arguments.items()
        if name != "x-match" and (mode.endswith("-with-x") or not name.startswith("x-"))
    ]
    return any(results) if mode.startswith("any") else all(results)


def _is_same_scalar(value: object, other: object) -> bool:
    return type(value) is type(other) and isinstance(value, SCALARS) and value == other
