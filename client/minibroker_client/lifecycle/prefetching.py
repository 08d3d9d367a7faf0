"""Prefetching for pull-style APIs: `SimpleQueue`, `drain_consumer` and asyncio iterators.

With real auto-ack, prefetched messages that the application never reads would be lost when its loop
ends. The client therefore emulates `no_ack`: it consumes with manual acks and acks each message
when the application reads it, so that unread messages can be requeued. This is unnecessary for a
queue that ends with its consumer, because no other consumer could receive them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from minibroker.wire.properties import PSEUDO_QUEUE

from ..message import ReceivedMessage, SettledMessage
from ..transport.deadlines import ReplyTimeout

MAX_CONSUMER_TIMEOUT = 2**31 - 1
"""The consumer timeout for prefetched, unread messages, in milliseconds (24 days)."""


def should_ack_on_read(queue: str, ends_with_its_consumer: bool, transactional: bool) -> bool:
    """Return whether `no_ack` should be emulated by acking each message when it is read.

    It is not emulated for a queue that ends with its consumer, in a transaction (which would delay
    the acks), or for direct reply-to (which does not allow acks).
    """
    return not (ends_with_its_consumer or transactional or queue == PSEUDO_QUEUE)


def without_consumer_timeout(arguments: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return arguments that effectively disable the consumer timeout, unless one is set.

    RabbitMQ 4.3 rejects the argument except for quorum queues. Earlier versions ignore it for a
    consumer, and still close the channel after 30 minutes.
    """
    return {"x-consumer-timeout": MAX_CONSUMER_TIMEOUT, **(arguments or {})}


def ack_and_convert[Settled: SettledMessage](
    message: ReceivedMessage, kind: type[Settled]
) -> Settled:
    """Ack a prefetched message and return a copy of it as an auto-acked message of class `kind`."""
    try:  # noqa: SIM105 -- hot path
        message.ack()
    except ReplyTimeout:
        pass  # the ack takes effect later, so raising would lose the message
    channel = message.channel
    assert channel is not None
    converted = kind(message._delivery, channel, message.accept)
    if "payload" in vars(message):
        converted.payload = message.payload
    converted._left = message._left
    return converted
