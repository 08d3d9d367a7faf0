"""The messages that a worker publishes after a handler has run: replies, retries, dead letters."""

from __future__ import annotations

import time
import traceback
from calendar import timegm
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from minibroker.common.worker_headers import (
    ATTEMPTS,
    DELIVERY_COUNT,
    EARLIER_DELIVERIES,
    EXCEPTION_MESSAGE,
    EXCEPTION_TRACEBACK,
    EXCEPTION_TYPE,
    ORIGINAL_EXCHANGE,
    ORIGINAL_KEY,
    ORIGINAL_QUEUE,
    RETRY_COUNT,
)
from minibroker.wire.amqp.table import encode_table

from ..aio.async_message import IncomingMessage
from ..exceptions import (
    ChannelException,
    DoNotRetry,
    MessageNacked,
    MessageReturned,
    NotFound,
    SerializationError,
)
from ..serialization import registry
from ..support.message_groups import DEDUPLICATION_HEADER
from ..transport.property_records import to_field_table
from .models import to_plain
from .queues import HandlerQueues
from .sessions import Session, logger

REPLY_QUEUE_PREFIX = "rpc-reply-"
MAX_DELIVERIES = 1000
"""The limit that replaces a quorum queue's delivery limit, for handlers that keep requeuing."""
FULL_QUEUE_DELAY = 1000
"""The delay in milliseconds for a copy that its full queue has rejected."""
MAX_MESSAGE_LENGTH, MAX_TRACEBACK_LENGTH = 1000, 4000
"""Limits in characters, because all headers together must fit into one frame."""

SINGLE_USE_HEADERS = frozenset({
    "CC", "BCC",  # they would route the copy to more queues
    DEDUPLICATION_HEADER,  # SQS would drop the copy
    DELIVERY_COUNT, EARLIER_DELIVERIES, "x-acquired-count",
})  # fmt: skip
DROPPED_HEADERS = SINGLE_USE_HEADERS | frozenset({
    RETRY_COUNT, ATTEMPTS, EXCEPTION_TYPE, EXCEPTION_MESSAGE, EXCEPTION_TRACEBACK, "x-death",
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

    def __init__(self, session: Session, queues: HandlerQueues, message: IncomingMessage) -> None:
        # The handler may have changed the headers, properties or body of its own message object.
        channel: Any = message.channel
        self._message = message = IncomingMessage(message._delivery, channel)
        self._session, self._queues = session, queues
        self._handler = handler = queues.handler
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
            await self._reply(to_plain(result, serializer), serializer=serializer)
        except REJECTIONS as error:
            error.add_note("The handler succeeded, but its result could not be sent.")
            await self.dead_letter(error)

    async def fail(self, error: BaseException) -> None:
        """Schedule a retry if one is left, and otherwise dead-letter the message."""
        if self._attempt <= self._handler.retries and not isinstance(error, PERMANENT_ERRORS):
            try:
                await self._retry(error)
                return
            except REJECTIONS as rejection:
                logger.warning("the retry of %s was rejected: %s", self._description, rejection)
        await self.dead_letter(error)

    async def renew(self, counts: bool) -> None:
        """Replace the message with a copy, before its queue's delivery limit deletes it.

        `counts` says whether its deliveries so far count toward `MAX_DELIVERIES`.
        """
        message = self._message
        recent = count(message, DELIVERY_COUNT) + 1 if counts else 0
        deliveries = max(count(message, EARLIER_DELIVERIES) + recent, 1)
        if deliveries > MAX_DELIVERIES:
            with suppress(*REJECTIONS):
                await self.dead_letter(DoNotRetry(f"the message was delivered {deliveries} times"))
                return
        headers = _without(message.headers, SINGLE_USE_HEADERS | {RETRY_COUNT})
        headers |= self._origin | {EARLIER_DELIVERIES: deliveries}
        if self._attempt > 1:
            headers[RETRY_COUNT] = self._attempt - 1
        await self._return_after(0, headers, **_remaining_ttl(message))

    @property
    def _description(self) -> str:
        return describe(self._message, self._handler.queue)

    async def _retry(self, error: BaseException) -> None:
        handler, attempt, summary = self._handler, self._attempt, _summary(error)
        delay = handler.delay_after(attempt)
        await self._return_after(delay, self._origin | summary | {RETRY_COUNT: attempt})
        logger.warning(
            "attempt %d of %d failed for %s, retrying in %g s: %s %r",
            attempt, handler.retries + 1, self._description, delay / 1000, *summary.values(),
        )  # fmt: skip

    async def _return_after(self, delay: int, headers: dict[str, Any], **properties: Any) -> None:
        try:
            queue = await self._queues.delay_queue(
                self._session, delay, self._message.priority or 0
            )
            await self._copy(queue, headers, **properties)
        except MessageNacked:
            if delay:
                raise
            await self._return_after(FULL_QUEUE_DELAY, headers)

    async def dead_letter(self, error: BaseException) -> None:
        """Move the message to the dead-letter queue, and send the error to its caller."""
        queue, summary = self._queues.dead_letters, _summary(error)
        logger.error(
            "attempt %d failed for %s, moving it to %r",
            self._attempt, self._description, queue, exc_info=error,
        )  # fmt: skip
        trace = _encodable("".join(traceback.format_exception(error))[-MAX_TRACEBACK_LENGTH:])
        details = {ATTEMPTS: self._attempt, EXCEPTION_TRACEBACK: trace, "x-death": [self._death()]}
        try:
            await self._copy(queue, self._origin | summary | details)
        except REJECTIONS:  # the new headers may have made the message too large
            await self._copy(queue, {})
        await self.reply_with(error)

    async def reply_with(self, error: BaseException) -> None:
        """Send an error to the message's caller, if there is one and its queue accepts it."""
        summary = _summary(error)
        body = {"type": summary[EXCEPTION_TYPE], "message": summary[EXCEPTION_MESSAGE]}
        with suppress(*REJECTIONS):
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
        if not request.reply_to:
            return
        try:
            with suppress(MessageReturned):  # the caller has disconnected
                await self._session.send(
                    request.reply_to, body, correlation_id=request.correlation_id, **options
                )
        except MessageNacked:
            if self._session.is_backend or not request.reply_to.startswith(REPLY_QUEUE_PREFIX):
                raise
            # The reply queue's node is down, and its `RpcClient` sends the request again.
            logger.warning("the reply to %s was rejected", self._description)

    async def _copy(self, queue: str, headers: dict[str, Any], **kept: Any) -> None:
        """Publish the message to a queue as it was received, but with additional headers."""
        message = self._message
        properties = _without(message.properties, DROPPED_PROPERTIES) | {
            "content_type": message.content_type,
            "content_encoding": message.content_encoding,
            "headers": _without(message.headers, DROPPED_HEADERS) | headers,
            "delivery_mode": 2,
            **kept,
        }
        if self._session.is_backend:
            properties = _valid_in_amqp(properties)
        body = message._delivery.message.body

        async def publish() -> None:
            async with (await self._session.publisher()).channel() as channel:
                await channel.publish("", queue, body, properties, mandatory=True)

        try:
            await self._session.detect_deleted_queue(queue)
            await publish()
        except (MessageReturned, NotFound, MessageNacked) as error:
            if isinstance(error, MessageNacked) and not self._session.is_backend:
                raise
            # The queue is declared on demand, or an operator has deleted it.
            await self._queues.declare_failure_queues(self._session)
            await publish()


def _remaining_ttl(message: IncomingMessage) -> dict[str, Any]:
    """Return the properties with which the copy of an RPC request expires at the same time."""
    ttl, sent = message.expiration, message.timestamp
    if not (ttl and sent and (message.reply_to or "").startswith(REPLY_QUEUE_PREFIX)):
        return {"expiration": ttl}
    now = int(time.time())
    age = now - (timegm(sent.utctimetuple()) if isinstance(sent, datetime) else sent)
    return {"expiration": str(max(int(ttl) - 1000 * max(age, 0), 0)), "timestamp": now}


def describe(message: IncomingMessage, queue: str) -> str:
    """Name a message for the log."""
    return f"a message from {queue!r}" + (
        f" (ID {message.message_id!r})" if message.message_id else ""
    )


def count(message: IncomingMessage, header: str) -> int:
    """Return the value of a header that counts, or 0 if it is missing or invalid."""
    value = (message._delivery.message.properties.headers or {}).get(header)
    return max(value, 0) if isinstance(value, int) else 0


def application_headers(headers: Mapping[str, Any] | None) -> dict[str, Any]:
    """Copy headers, without those that describe a delivery.

    With a forwarded `x-death`, a broker would take a delayed message for a dead-letter cycle.
    """
    return _without(
        headers or {}, DROPPED_HEADERS | {ORIGINAL_QUEUE, ORIGINAL_EXCHANGE, ORIGINAL_KEY}
    )


def _without(values: Mapping[str, Any], names: frozenset[str]) -> dict[str, Any]:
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
