"""Replaces a message with a copy, before a quorum queue's delivery limit deletes it.

Outside MiniBroker, each restart of a link counts against the limit of all messages that it holds.
The copy enters the queue at its tail, so a message is replaced only after several such requeues.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any

from minibroker.jobs.headers import DELIVERY_COUNT
from minibroker.wire.amqp.spec import ConfirmSelect

from ..connection import Connection
from ..exceptions import MiniBrokerClientError
from ..transport.base import Delivery, Listener
from .ends import ERRORS
from .link import BridgeLink
from .source import SourceEnd
from .transforms import ORIGINAL_HEADER, forwarded_properties, original_of

UNKNOWN_LIMIT_REQUEUES = 2
"""The requeues after which to replace a message, if a policy or the application sets the limit."""
CONFIRM_TIMEOUT = 5.0


def renew_inbox(source: SourceEnd, link: BridgeLink) -> str | None:
    """Replace the received messages that are near their limit. May raise `EndFailed`.

    Returns:
        An error message if the copies could not be published. The originals stay in the inbox.
    """
    inbox = source.inbox
    if not (due := _near_their_limit(link, inbox)):
        return None
    try:
        renewed = _publish_copies(source.connection, link.queue, due)
    except (*ERRORS, TypeError, ValueError) as error:
        return f"from {source.url}: cannot protect messages from the delivery limit: {error}"
    others = [each for each in inbox if each.tag not in renewed]
    inbox.clear()
    inbox.extend(others)
    for tag in sorted(renewed):
        source.settle(tag)
    source.ack()
    return None


def _near_their_limit(link: BridgeLink, deliveries: Sequence[Delivery]) -> list[Delivery]:
    limit = (link.queue_arguments or {}).get("x-delivery-limit")
    if limit is not None and limit < 0:
        return []
    threshold = UNKNOWN_LIMIT_REQUEUES if limit is None else max(limit // 2, 1)
    return [each for each in deliveries if each.redelivered and _requeues(each) >= threshold]


def _requeues(delivery: Delivery) -> int:
    try:
        count = (delivery.message.properties.headers or {}).get(DELIVERY_COUNT)
    except MiniBrokerClientError:  # the properties cannot be decoded, or copied
        return 0
    return count if isinstance(count, int) else 0


def _publish_copies(source: Connection, queue: str, due: Sequence[Delivery]) -> set[int]:
    """Publish a copy of each delivery to its queue, and return the tags of the confirmed ones.

    This takes a new connection, because RabbitMQ ignores a publisher's acks during an alarm.
    Raises the client's errors.
    """
    with closing(source.clone()) as connection:
        connection._engine.reconnect_once()
        channel = connection._engine.transport_connection.channel(Listener())
        channel.call(ConfirmSelect())
        numbers = {}
        for each in due:
            content = bytes(each.message.body), channel.properties(_copied_properties(each))
            numbers[each.tag] = channel.publish("", queue, *content, timeout=CONFIRM_TIMEOUT)
        channel.wait_for_answers(0, CONFIRM_TIMEOUT)
        return {tag for tag, number in numbers.items() if channel.answer(number)}


def _copied_properties(delivery: Delivery) -> Mapping[str, Any]:
    message = delivery.message
    key, headers = original_of(message, message.properties.headers or {})
    copied = {name: value for name, value in headers.items() if name not in {DELIVERY_COUNT, "CC"}}
    # The default exchange would route the copy to the queues that `CC` names.
    copied[ORIGINAL_HEADER] = [key, headers.get("CC")]
    return forwarded_properties(message.properties) | {"headers": copied}
