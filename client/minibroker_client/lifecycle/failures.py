"""Errors that name the messages which did not arrive."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Literal

from ..exceptions import (
    BufferFull,
    ChannelException,
    FailedMessage,
    MessageNacked,
    MiniBrokerClientError,
    PublisherBlocked,
)
from ..message import undelivered_message
from ..transport.base import PropertyValues

MAX_DESTINATIONS = 5
"""The number of destinations that an error's text lists."""


def failed_message(
    state: Literal["unsent", "rejected", "unknown"],
    exchange: str,
    routing_key: str,
    body: bytes,
    properties: PropertyValues,
) -> FailedMessage:
    """Describe a message that did not arrive."""
    message = undelivered_message(exchange, routing_key, body, properties)
    return FailedMessage(exchange, routing_key, message, state)


def state_after(error: Exception) -> Literal["unsent", "rejected", "unknown"]:
    """Return the state of a message whose own publish has raised an error."""
    is_held_back = isinstance(error, PublisherBlocked) and "may still" not in str(error)
    if is_held_back or isinstance(error, BufferFull):
        return "unsent"
    return "rejected" if isinstance(error, ChannelException | MessageNacked) else "unknown"


def name_messages(error: MiniBrokerClientError, messages: Iterable[FailedMessage]) -> None:
    """Make an error report the messages of earlier calls, in its attribute and in its text."""
    error.failed_messages = failed = tuple(messages)
    counts = Counter((each.exchange, each.routing_key) for each in failed)
    parts = [
        f"{count} to exchange {exchange!r} with routing key {key!r}"
        if exchange
        else f"{count} to queue {key!r}"
        for (exchange, key), count in counts.most_common(MAX_DESTINATIONS)
    ]
    if len(counts) > MAX_DESTINATIONS:
        parts.append("and more")
    doubt = "; some may have arrived" if any(each.state == "unknown" for each in failed) else ""
    error._is_final = True  # repeating the call would not repeat these messages
    error._earlier = f" (failed_messages: {', '.join(parts)}{doubt})"


def reports_earlier(error: BaseException) -> bool:
    """Return whether an error reports earlier calls' messages."""
    return isinstance(error, MiniBrokerClientError) and bool(error._earlier)
