"""Delays of up to eight years on RabbitMQ without a plugin, as Celery uses for quorum queues.

There is a chain of 28 queues, and each holds messages twice as long as the next. A message's
routing key starts with its delay in binary, one digit per queue. The message waits in each queue
whose digit is 1 and skips each queue whose digit is 0. The names match Kombu's, so both libraries
can share a broker.
"""

from __future__ import annotations

import logging
import re
from contextlib import closing
from typing import TYPE_CHECKING, Any

from ..entity import Exchange, Queue, binding

if TYPE_CHECKING:
    from ..connection import Connection

__all__ = [
    "CELERY_DELAYED_DELIVERY_EXCHANGE",
    "MAX_LEVEL",
    "MAX_NUMBER_OF_BITS_TO_USE",
    "bind_queue_to_native_delayed_delivery_exchange",
    "calculate_routing_key",
    "declare_native_delayed_delivery_exchanges_and_queues",
    "level_name",
]

MAX_NUMBER_OF_BITS_TO_USE = 28
MAX_LEVEL = MAX_NUMBER_OF_BITS_TO_USE - 1
CELERY_DELAYED_DELIVERY_EXCHANGE = "celery_delayed_delivery"
TYPES = ("classic", "quorum")
_DELAY = re.compile(rf"(?:[01]\.){{{MAX_NUMBER_OF_BITS_TO_USE}}}")
logger = logging.getLogger(__name__)


def level_name(level: int, prefix: str | None = None) -> str:
    """Return the name of the exchange and queue that delay messages by `2 ** level` seconds."""
    if level < 0:
        raise ValueError(f"level must be at least 0, not {level}")
    return _with_prefix(f"celery_delayed_{level}", prefix)


def _with_prefix(name: str, prefix: str | None) -> str:
    return f"{prefix}_{name}" if prefix else name


def declare_native_delayed_delivery_exchanges_and_queues(
    connection: Connection, queue_type: str, prefix: str | None = None
) -> None:
    """Declare the delay exchanges and queues. Call this once per virtual host.

    `queue_type` is "quorum" or "classic".
    """
    if queue_type not in TYPES:
        raise ValueError(f"queue_type must be {' or '.join(TYPES)}, not {queue_type!r}")
    with closing(connection.channel()) as channel:
        end = Exchange(_with_prefix(CELERY_DELAYED_DELIVERY_EXCHANGE, prefix), "topic")(channel)
        end.declare()
        for level in range(MAX_NUMBER_OF_BITS_TO_USE):
            name = level_name(level, prefix)
            exchange = Exchange(name, "topic")(channel)
            exchange.declare()
            arguments: dict[str, Any] = {
                "x-queue-type": queue_type,
                "x-overflow": "reject-publish",
                "x-message-ttl": 2**level * 1000,
                "x-dead-letter-exchange": end.name,
            }
            if queue_type == "quorum":
                arguments["x-dead-letter-strategy"] = "at-least-once"
            queue = Queue(name, queue_arguments=arguments)(channel)
            queue.declare()
            passed = "*." * (MAX_LEVEL - level)
            queue.bind_to(name, f"{passed}1.#")
            end.bind_to(name, f"{passed}0.#")
            end = exchange


def bind_queue_to_native_delayed_delivery_exchange(
    connection: Connection, queue: Queue, prefix: str | None = None
) -> None:
    """Bind a queue so that it receives the delayed messages meant for its exchanges.

    A direct exchange is skipped with a warning in the log, because it cannot match a routing key
    that starts with a delay.
    """
    bindings = queue.bindings
    if queue.exchange is not None:
        bindings = [binding(queue.exchange, queue.routing_key, queue.binding_arguments)]
    with closing(connection.channel()) as channel:
        bound = queue.bind(channel)
        for each in bindings:
            if each.exchange is None or each.exchange.type == "direct":
                logger.warning(
                    "skipping %s: a direct exchange matches the entire routing key, so it "
                    "cannot route delayed messages",
                    each,
                )
                continue
            key = each.routing_key
            key = key if key.startswith("#") else f"#.{key}"
            exchange = each.exchange.bind(channel)
            exchange.bind_to(_with_prefix(CELERY_DELAYED_DELIVERY_EXCHANGE, prefix), key)
            bound.bind_to(exchange, key)


def calculate_routing_key(countdown: int, routing_key: str) -> str:
    """Return the routing key that delays a message by `countdown` seconds.

    Publish the message to the exchange `level_name(MAX_LEVEL)`. A delay prefix that is already in
    `routing_key` is replaced.
    """
    if countdown < 1:
        raise ValueError(f"countdown must be at least 1 second, not {countdown}")
    if not routing_key:
        raise ValueError("a delayed message requires a routing key")
    digits = f"{countdown:0{MAX_NUMBER_OF_BITS_TO_USE}b}"
    return ".".join([*digits, _DELAY.sub("", routing_key, count=1)])
