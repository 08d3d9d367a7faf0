"""Publishes a message as the user of an API request, with the checks that AMQP applies."""

from __future__ import annotations

from ..errors import ChannelException, PublisherBlocked
from ..model.channel import Channel
from ..model.events import Blocked, Confirmed, Returned, Unblocked
from ..wire.as_json import bytes_from_json
from ..wire.properties import Properties
from .errors import ApiError, bad_request
from .from_json import JsonObject

CONFIRM_TIMEOUT = 30.0
"""Seconds to wait for the confirm of a published message."""


def payload_of(body: JsonObject) -> bytes:
    """Return the message body in a request's `payload` and `payload_encoding` fields."""
    payload: str = body.text("payload")
    encoding = body.text("payload_encoding")
    if encoding == "string":
        return payload.encode()
    if encoding != "base64":
        raise bad_request(f"payload_encoding must be string or base64, not {encoding!r:.100}")
    try:
        return bytes_from_json(payload)
    except ValueError:
        raise bad_request("the payload is not valid base64") from None


def publish(channel: Channel, exchange: str, key: str, body: bytes, properties: Properties) -> bool:
    """Publish a message on a new channel, wait for its confirm, and return whether it was routed.

    Raises:
        ApiError: The broker rejected the message, or publishers are blocked.
    """
    channel.confirm_select()
    try:
        channel.publish(exchange, key, body, properties, mandatory=True, timeout=0)
    except PublisherBlocked as error:
        raise ApiError(503, "unavailable", str(error)) from None
    except ChannelException as error:
        raise bad_request(f"{error.reply_code} {error.reply_text}") from None
    routed = True
    while True:
        event = channel.connection.drain(CONFIRM_TIMEOUT)  # type: ignore[attr-defined]  # in-process
        if isinstance(event, Returned):
            routed = False
        elif isinstance(event, Confirmed):
            if not event.ok and channel.journal is not None and channel.journal.committer.failed:
                raise ApiError(503, "unavailable", "the message could not be written to disk")
            if not event.ok:
                raise bad_request("a queue rejected the message because it is full")
            return routed
        elif not isinstance(event, Blocked | Unblocked):
            raise bad_request(f"the broker aborted the publish: {event}")
