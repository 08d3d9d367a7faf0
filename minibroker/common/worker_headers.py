"""The headers and queue names of a `Worker`'s retries and dead letters.

The client writes them, and the broker's message history reads them.
"""

import re

RETRY_COUNT, ATTEMPTS = "x-retry-count", "x-attempts"
ORIGINAL_QUEUE = "x-original-queue"
ORIGINAL_EXCHANGE, ORIGINAL_KEY = "x-original-exchange", "x-original-routing-key"
EXCEPTION_TYPE, EXCEPTION_MESSAGE = "x-exception-type", "x-exception-message"
EXCEPTION_TRACEBACK = "x-exception-traceback"
EXCEPTION_CLASSES = "x-exception-classes"
"""In the reply with an expected error: the names of its class and of its base classes."""
DELIVERY_COUNT, EARLIER_DELIVERIES = "x-delivery-count", "x-earlier-deliveries"
CRASH_COUNT = "x-crash-count"
"""Marks the record that a worker publishes in case a redelivered message crashes it."""
DEAD_SUFFIX, RETRY_INFIX = ".dead", ".retry."
"""These follow the work queue's name in the names of its dead-letter queue and delay queues."""

DELAY_STAGE = re.compile(r"\.delay(?:\.p\d+)?\.(?:\d+m?s|due)$")
DELAY_ROUTE = re.compile(r"(?:start|timer)(?:\.\d+m?s)*\.due")
"""The queue names and the routing key of `RpcClient.send` with a delay."""


def is_delay_stage(queue: str, routing_key: str) -> bool:
    """Return whether a message is in a queue because it was sent with a delay."""
    return bool(DELAY_ROUTE.fullmatch(routing_key) and DELAY_STAGE.search(queue))
