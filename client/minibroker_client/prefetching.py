"""Messages that come ahead of being asked for, one by one: `SimpleQueue`, loops, iterators.

Such an application may want no acks. The broker then has to know all the same what was not asked
for, so that others get it when the loop ends: each message is acked when it is asked for. Only
where a queue ends with its consumer there are no others.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

from minibroker.wire.properties import PSEUDO_QUEUE

from .message import ReceivedMessage, SettledMessage

Settled = TypeVar("Settled", bound=SettledMessage)

FEW = 10
"""Messages that come ahead at most, without a prefetch limit, from a queue that counts returns: so
none comes back as often as the 20 times after which RabbitMQ gives up on it.
"""
NEVER = 2**31 - 1
"""Milliseconds that a message may wait to be asked for: 24 days."""


def acked_when_asked_for(queue: str, ends_with_its_consumer: bool, transactional: bool) -> bool:
    """Whether a consumer without acks is to be one with acks below.

    Not in a transaction, which would hold these acks up, nor where there are none: for answers.
    """
    return not (ends_with_its_consumer or transactional or queue == PSEUDO_QUEUE)


def counts_returns(arguments: Mapping[str, Any] | None) -> bool:
    """Whether a queue counts how often a message came back, and gives up on it in the end.

    A quorum queue does so after 20 times from RabbitMQ 4.0 on, whether anybody saw the message or
    not: what comes ahead there and is not asked for must be little.
    """
    return (arguments or {}).get("x-queue-type") == "quorum"


def patient(arguments: Mapping[str, Any] | None) -> dict[str, Any]:
    """A consumer's arguments, with which the broker does not wait for acks.

    RabbitMQ reads that from 4.3 on. Before, it closes the channel after 30 minutes all the same.
    """
    return {"x-consumer-timeout": NEVER, **(arguments or {})}


def settled(message: ReceivedMessage, kind: type[Settled]) -> Settled:
    """Ack a message that is asked for now, and give it as one that was delivered without acks."""
    message.ack()
    channel = message.channel
    assert channel is not None
    asked = kind(message._delivery, channel, message.accept)
    if "payload" in vars(message):
        asked.payload = message.payload
    return asked
