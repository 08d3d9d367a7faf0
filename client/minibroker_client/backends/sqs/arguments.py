"""The SQS arguments of `publish`, which reach the driver as headers."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from minibroker.model.message import Message

from ...remote.driver import Outgoing
from ...settings.message_groups import DEDUPLICATION_HEADER
from ...settings.sqs_arguments import ATTRIBUTES_HEADER, DELAY_HEADER, checked_attributes


class SendArguments(NamedTuple):
    """The publisher's values for a SendMessageBatch entry."""

    deduplication_id: str | None
    attributes: dict[str, Any]
    is_immediate: bool
    """Whether `DelaySeconds` is 0, which overrides the queue's default delay."""


def pop_arguments(outgoing: Outgoing) -> tuple[Outgoing, SendArguments]:
    """Remove the arguments from a message's headers.

    If the headers were stored, SQS would drop a dead letter or a republished copy as a duplicate.
    """
    message = outgoing.message
    headers: dict[str, Any] = dict(message.headers)
    given_id = str(headers.pop(DEDUPLICATION_HEADER)) if DEDUPLICATION_HEADER in headers else None
    attributes: dict[str, Any] = {}
    with suppress(KeyError, ValueError):  # in another format, it is an ordinary header
        attributes = checked_attributes(headers[ATTRIBUTES_HEADER])
        del headers[ATTRIBUTES_HEADER]
    is_immediate = headers.pop(DELAY_HEADER, None) == 0
    if len(headers) < len(message.headers):
        properties = message.properties.replace(headers=headers or None)
        message = Message(message.exchange, message.routing_key, properties, message.body)
    return outgoing._replace(message=message), SendArguments(given_id, attributes, is_immediate)
