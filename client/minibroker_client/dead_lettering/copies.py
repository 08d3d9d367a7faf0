"""The copies that replace a received message, and the queue for those that have failed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from typing import Any

from minibroker.jobs.headers import (
    ATTEMPTS,
    EXCEPTION_TRACEBACK,
    ORIGINAL_EXCHANGE,
    ORIGINAL_KEY,
    ORIGINAL_QUEUE,
)
from minibroker.wire.amqp.table import encode_table

from ..exceptions import ChannelException, MessageNacked, NotSupported, SerializationError
from ..lifecycle.declarations import CLASSIC, NO_DELIVERY_LIMIT, QUORUM, Caller, ensure_queue
from ..message import MessageProperties, copied
from ..transport.base import Declared, PublishedMessage
from ..transport.property_records import to_field_table
from .description import Description
from .headers import DROPPED_HEADERS, headers_without, without

DROPPED_PROPERTIES = frozenset({
    "expiration",  # it would shorten the delay, or remove the dead letter
    "user_id",  # the broker accepts only the publisher's own name
})  # fmt: skip
REJECTIONS = (ChannelException, MessageNacked, SerializationError, ValueError, TypeError)
"""The errors of a publish that are caused by the message or its queue, not by the connection."""


class Copies:
    """Builds copies of a message as it was received, whatever a handler has done to its object.

    Args:
        message: The transport's message.
        queue: The queue that it came from.
        is_backend: Whether it came from a backend, where it may have values that AMQP lacks.
    """

    def __init__(self, message: PublishedMessage, queue: str, is_backend: bool) -> None:
        self._message, self._is_backend = message, is_backend
        self._headers: dict[str, Any] = copied(message.properties.headers or {})
        # A handler may have copied these headers from a message of another queue.
        own = self._headers if self._headers.get(ORIGINAL_QUEUE) == queue else {}
        self.origin = {
            ORIGINAL_QUEUE: queue,
            ORIGINAL_EXCHANGE: own.get(ORIGINAL_EXCHANGE, message.exchange),
            ORIGINAL_KEY: own.get(ORIGINAL_KEY, message.routing_key),
        }
        """The headers that say where the message was first published."""

    def properties(self, headers: dict[str, Any], **kept: Any) -> dict[str, Any]:
        """Return the properties of a copy with additional headers."""
        message = self._message
        properties = without(MessageProperties.of(message), DROPPED_PROPERTIES) | {
            "content_type": message.properties.content_type,
            "content_encoding": message.properties.content_encoding,
            "headers": headers_without(self._headers, DROPPED_HEADERS) | headers,
            "delivery_mode": 2,
            **kept,
        }
        return _encodable(properties) if self._is_backend else properties

    async def dead_letter(
        self,
        publish: Callable[[dict[str, Any]], Awaitable[None]],
        failure: Description,
        attempts: int,
        headers: dict[str, Any],
        **kept: Any,
    ) -> None:
        """Pass the properties of a dead letter to `publish`, with `headers` in any case."""
        details = {ATTEMPTS: attempts, EXCEPTION_TRACEBACK: failure.trace, "x-death": [self._death]}
        try:
            await publish(
                self.properties(self.origin | failure.summary | details | headers, **kept)
            )
        except REJECTIONS:  # the new headers may have made the message too large
            await publish(self.properties(headers, **kept))

    @property
    def _death(self) -> dict[str, Any]:
        """The `x-death` entry from which `minibroker requeue` reads the message's origin."""
        return {
            "count": 1,
            "reason": "rejected",
            "queue": self.origin[ORIGINAL_QUEUE],
            "time": datetime.now(UTC).replace(microsecond=0),
            "exchange": self.origin[ORIGINAL_EXCHANGE],
            "routing-keys": [self.origin[ORIGINAL_KEY]],
        }


def dead_queue_arguments(
    is_quorum: bool, arguments: Mapping[str, Any], has_default_limit: bool
) -> dict[str, Any]:
    """Return the arguments of the dead-letter queue for a queue with the given ones."""
    if is_quorum:  # inspecting a dead letter must not use up a delivery limit
        return QUORUM | (NO_DELIVERY_LIMIT if has_default_limit else {})
    return CLASSIC if CLASSIC.items() <= arguments.items() else {}  # the default may be quorum


async def declare_dead_queue(
    caller: Caller, name: str, arguments: dict[str, Any]
) -> Declared | None:
    """Declare a dead-letter queue, and return the result of `ensure_queue`."""
    try:
        return await ensure_queue(caller, name, arguments)
    except NotSupported:  # the backend does not count deliveries
        return await ensure_queue(caller, name, QUORUM)


def _encodable(properties: dict[str, Any]) -> dict[str, Any]:
    """Replace the values that other programs can store in a backend, but AMQP cannot encode."""
    valid: dict[str, Any] = {
        name: _short_string(value) if isinstance(value, str) else value
        for name, value in properties.items()
    }
    valid["headers"] = {}
    for name, value in to_field_table(properties["headers"]).items():
        try:
            encode_table({name: value})
            valid["headers"][name] = value
        except ValueError, TypeError:
            text = str(value).encode(errors="backslashreplace").decode()
            valid["headers"][_short_string(name)] = text
    return valid


def _short_string(text: str) -> str:
    return text.encode(errors="backslashreplace")[:255].decode(errors="ignore")
