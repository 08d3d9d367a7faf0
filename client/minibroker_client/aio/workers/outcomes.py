"""The messages that a worker publishes after a handler has run: replies, retries, dead letters."""

from __future__ import annotations

import traceback
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from minibroker.wire.amqp.table import encode_table

from ...exceptions import (
    ChannelException,
    DoNotRetry,
    MessageNacked,
    MessageReturned,
    SerializationError,
)
from ...serialization import registry
from ...support.message_groups import DEDUPLICATION_HEADER
from ...transport.property_records import to_field_table
from ..async_message import IncomingMessage
from .handlers import Handler
from .sessions import Session, logger

RETRY_COUNT, ATTEMPTS = "x-retry-count", "x-attempts"
ORIGINAL_QUEUE = "x-original-queue"
ORIGINAL_EXCHANGE, ORIGINAL_KEY = "x-original-exchange", "x-original-routing-key"
EXCEPTION_TYPE, EXCEPTION_MESSAGE = "x-exception-type", "x-exception-message"
EXCEPTION_TRACEBACK = "x-exception-traceback"
MAX_MESSAGE_LENGTH, MAX_TRACEBACK_LENGTH = 1000, 4000
"""Limits in characters, because all headers together must fit into one frame."""

DROPPED_HEADERS = frozenset({
    RETRY_COUNT, ATTEMPTS, EXCEPTION_TYPE, EXCEPTION_MESSAGE, EXCEPTION_TRACEBACK,
    "CC", "BCC",  # they would route the copy to more queues
    DEDUPLICATION_HEADER,  # SQS would drop the copy
    "x-delivery-count", "x-death",
    *(f"x-{which}-death-{field}"
      for which in ("first", "last") for field in ("exchange", "queue", "reason")),
})  # fmt: skip
DROPPED_PROPERTIES = frozenset({
    "expiration",  # it would shorten the delay, or remove the dead letter
    "user_id",  # the broker accepts only the publisher's own name
})  # fmt: skip
PERMANENT_ERRORS = (DoNotRetry, SerializationError)
REJECTIONS = (ChannelException, MessageNacked, SerializationError, ValueError, TypeError)
"""The errors of a publish that are caused by the message or its queue, not by the connection."""


class Outcome:
    """Publishes the result of one attempt. The message may be acked when a method has returned."""

    def __init__(self, session: Session, handler: Handler, message: IncomingMessage) -> None:
        self._session, self._handler, self._message = session, handler, message
        headers = message.headers
        # A handler may have copied these headers from a message of another queue.
        own = headers if headers.get(ORIGINAL_QUEUE) == handler.queue else {}
        retries = own.get(RETRY_COUNT)
        self._attempt = max(retries, 0) + 1 if isinstance(retries, int) else 1
        self._origin = {
            ORIGINAL_QUEUE: handler.queue,
            ORIGINAL_EXCHANGE: own.get(ORIGINAL_EXCHANGE, message.exchange),
            ORIGINAL_KEY: own.get(ORIGINAL_KEY, message.routing_key),
        }

    async def succeed(self, result: Any) -> None:
        """Send the reply, or dead-letter the request if the reply is rejected."""
        serializer = registry.type_to_name.get(self._message.content_type)
        if isinstance(result, bytes | bytearray | memoryview):
            serializer = "raw"
        elif serializer in {"raw", "text"}:
            serializer = None
        try:
            await self._reply(result, serializer=serializer)
        except REJECTIONS as error:
            error.add_note("The handler succeeded, but its result could not be sent.")
            await self._dead_letter(error)

    async def fail(self, error: BaseException) -> None:
        """Schedule a retry if one is left, and otherwise dead-letter the message."""
        if self._attempt <= self._handler.retries and not isinstance(error, PERMANENT_ERRORS):
            try:
                await self._retry(error)
                return
            except REJECTIONS as rejection:
                logger.warning("a retry for %r was rejected: %s", self._handler.queue, rejection)
        await self._dead_letter(error)

    async def _retry(self, error: BaseException) -> None:
        handler, attempt, summary = self._handler, self._attempt, _summary(error)
        delay = handler.delay_after(attempt)
        await self._copy(
            handler.delay_queue(delay), self._origin | summary | {RETRY_COUNT: attempt}
        )
        logger.warning(
            "attempt %d of %d failed for a message from %r, retrying in %g s: %s %r",
            attempt, handler.retries + 1, handler.queue, delay / 1000, *summary.values(),
        )  # fmt: skip

    async def _dead_letter(self, error: BaseException) -> None:
        queue, summary = self._handler.dead_letter_queue, _summary(error)
        logger.error(
            "attempt %d failed for a message from %r, moving it to %r",
            self._attempt, self._handler.queue, queue, exc_info=error,
        )  # fmt: skip
        trace = _encodable("".join(traceback.format_exception(error))[-MAX_TRACEBACK_LENGTH:])
        details = {ATTEMPTS: self._attempt, EXCEPTION_TRACEBACK: trace, "x-death": [self._death()]}
        try:
            await self._copy(queue, self._origin | summary | details)
        except REJECTIONS:  # the new headers may have made the message too large
            await self._copy(queue, {})
        body = {"type": summary[EXCEPTION_TYPE], "message": summary[EXCEPTION_MESSAGE]}
        with suppress(*REJECTIONS):  # the dead letter has the error
            await self._reply({"error": body}, serializer="json", headers=summary)

    def _death(self) -> dict[str, Any]:
        """Build the `x-death` entry from which `minibroker requeue` reads the message's origin."""
        return {
            "count": 1,
            "reason": "rejected",
            "queue": self._handler.queue,
            "time": datetime.now(UTC).replace(microsecond=0),
            "exchange": self._origin[ORIGINAL_EXCHANGE],
            "routing-keys": [self._origin[ORIGINAL_KEY]],
        }

    async def _reply(self, body: Any, **options: Any) -> None:
        request = self._message
        if request.reply_to:
            with suppress(MessageReturned):  # the caller has disconnected
                await self._session.send(
                    request.reply_to, body, correlation_id=request.correlation_id, **options
                )

    async def _copy(self, queue: str, headers: dict[str, Any]) -> None:
        """Publish the message to a queue as it was received, but with additional headers."""
        message = self._message
        properties = _without(message.properties, DROPPED_PROPERTIES) | {
            "content_type": message.content_type,
            "content_encoding": message.content_encoding,
            "headers": _without(message.headers, DROPPED_HEADERS) | headers,
            "delivery_mode": 2,
        }
        if self._session.is_backend:
            properties = _valid_in_amqp(properties)
        body = message._body_as_sent()

        async def publish() -> None:
            async with self._session.channel() as channel:
                await channel.publish("", queue, body, properties, mandatory=True)

        try:
            await publish()
        except MessageReturned:  # an operator has deleted the queue
            await self._handler.declare(self._session)
            await publish()


def _without(values: dict[str, Any], names: frozenset[str]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if name not in names}


def _valid_in_amqp(properties: dict[str, Any]) -> dict[str, Any]:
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
        except (ValueError, TypeError):
            valid["headers"][_short_string(name)] = _encodable(str(value))
    return valid


def _short_string(text: str) -> str:
    return _encodable(text).encode()[:255].decode(errors="ignore")


def _summary(error: BaseException) -> dict[str, Any]:
    try:
        text = _encodable(str(error)[:MAX_MESSAGE_LENGTH])
    except Exception:  # noqa: BLE001 -- the application's `__str__` has a bug
        text = ""
    return {EXCEPTION_TYPE: type(error).__name__, EXCEPTION_MESSAGE: text}


def _encodable(text: str) -> str:
    """Escape lone surrogates, which UTF-8 cannot encode."""
    return text.encode(errors="backslashreplace").decode()
