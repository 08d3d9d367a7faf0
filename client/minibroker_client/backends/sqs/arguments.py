"""The SQS arguments of `publish`, which reach the driver as headers."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from minibroker.model.message import Message

from ...support.message_groups import DEDUPLICATION_HEADER
from ...support.sqs_arguments import ATTRIBUTES_HEADER, DELAY_HEADER, checked_attributes
from ..core.driver import Outgoing


class SendArguments(NamedTuple):
    """The publisher's values for a SendMessageBatch entry."""

    deduplication_id: str | None
    attributes: dict[str, Any]
    has_delay: bool
    """Whether `DelaySeconds` was given. Even 0 overrides the queue's default delay."""


def pop_arguments(outgoing: Outgoing) -> tuple[Outgoing, SendArguments]:
    """Remove the arguments from a message's headers, and apply its delay.

    If the headers were stored, SQS would delay a dead letter or a republished copy again, or drop
    it as a duplicate.
    """
    message = outgoing.message
    headers: dict[str, Any] = dict(message.headers)
    given_id = str(headers.pop(DEDUPLICATION_HEADER)) if DEDUPLICATION_HEADER in headers else None
    attributes: dict[str, Any] = {}
    with suppress(KeyError, ValueError):  # in another format, it is an ordinary header
        attributes = checked_attributes(headers[ATTRIBUTES_HEADER])
        del headers[ATTRIBUTES_HEADER]
    if has_delay := isinstance(headers.get(DELAY_HEADER), int):
        delay = 1000 * max(headers.pop(DELAY_HEADER), 0)
        expires = None if outgoing.expires is None else outgoing.expires + delay
        outgoing = outgoing._replace(delay=outgoing.delay + delay, expires=expires)
    if len(headers) < len(message.headers):
        properties = message.properties.replace(headers=headers or None)
        message = Message(message.exchange, message.routing_key, properties, message.body)
    return outgoing._replace(message=message), SendArguments(given_id, attributes, has_delay)
