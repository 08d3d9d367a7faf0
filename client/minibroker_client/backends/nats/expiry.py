"""Leasing the expired messages of a queue without delivering the others. Runs in an event loop.

A pull cannot select messages, and each delivery counts. The sweep therefore reads the messages at
the head directly from the stream, and pulls only as many as have expired. When several clients
sweep at once, a temporary key in the bucket lets only one of them pull from each consumer position.

NATS does not reveal which unacked messages were requeued, and delivers those first. The sweep
therefore pulls only if every message that the pull could return has expired.
"""

from __future__ import annotations

import base64
import hashlib
from typing import Any, NamedTuple

from ...remote.driver import BackendFull, Leased, QueueForbidden
from .bucket import Bucket, TemporaryKeyError
from .connection import NatsConnection, PermissionDenied
from .fetcher import Fetcher
from .messages import stored_expiry
from .streams import Stream, Streams

CLAIM_TTL = 5
"""Seconds after which another client may sweep, if the client with the claim has not pulled."""


class Head(NamedTuple):
    """The expiry state of the first messages in a queue."""

    expired: int
    """The number of messages that can be pulled without receiving an unexpired one."""
    next_expiry: int | None


class Sweeper:
    """Pulls expired messages. Not thread-safe: use it only in its event loop."""

    def __init__(
        self, wire: NatsConnection, streams: Streams, fetcher: Fetcher, bucket: Bucket
    ) -> None:
        self._wire = wire
        self._streams = streams
        self._fetcher = fetcher
        self._bucket = bucket
        self._may_read = self._may_claim = True

    async def take(self, queue: str, limit: int, now: int, taken: list[Leased]) -> int | None:
        """Append up to `limit` expired messages to `taken`, and return the next expiry time."""
        stream = self._streams.get(queue)
        if not await self._streams.ensure_consumer(stream):
            return None
        if self._may_read and await self._streams.replies_fit(stream):
            try:
                return await self._take_after_reading(queue, limit, now, taken)
            except PermissionDenied:
                self._may_read = False
        if not stream.has_message_ttl:  # its first message may never expire, and each pull counts
            raise QueueForbidden(
                "NATS: reading its first message requires $JS.API.STREAM.MSG.GET, and behind a "
                "leaf node a queue below three quarters of max_payload"
            )
        return await self._take_until_unexpired(queue, limit, now, taken)

    async def _take_after_reading(
        self, queue: str, limit: int, now: int, taken: list[Leased]
    ) -> int | None:
        stream = self._streams.get(queue)
        consumer = await self._streams.consumer_info(stream)
        if consumer is None:
            return None
        head = await self._read_head(stream, consumer, limit, now)
        if not head.expired:
            return head.next_expiry
        position = _position(consumer)
        if not await self._claim(position):
            return now
        if _position(await self._streams.consumer_info(stream)) != position:
            return now
        await self._fetcher.take([(queue, head.expired)], 0.0, taken)
        # Requeued messages or the byte limit may have left expired messages behind.
        complete = len(taken) == head.expired and not consumer["num_ack_pending"]
        return head.next_expiry if complete else now

    async def _read_head(self, stream: Stream, consumer: Any, limit: int, now: int) -> Head:
        created, sequence = stream.expired_through
        if created != consumer["created"]:
            sequence = 0
        expired = 0
        while expired < limit:
            request = {"seq": sequence + 1, "next_by_subj": stream.names.subject}
            reply = await self._wire.api_or_none(f"STREAM.MSG.GET.{stream.names.stream}", request)
            if reply is None:  # all messages have expired, so requeued ones are safe to pull too
                unacked = consumer["num_ack_pending"]
                if not expired and unacked and await self._streams.has_ready_message(stream):
                    expired = min(unacked, limit)
                return Head(expired, None)
            sequence = reply["message"]["seq"]
            expires = stored_expiry(base64.b64decode(reply["message"].get("hdrs", "")))
            if expires is None or expires > now:
                return Head(expired, expires)
            if sequence > consumer["delivered"]["stream_seq"]:
                expired += 1
            else:
                stream.expired_through = consumer["created"], sequence
        return Head(expired, now)

    async def _claim(self, position: str) -> bool:
        """Return whether this client may pull. If claims cannot be stored, every client may."""
        if self._may_claim:
            key = f"sweep.{hashlib.sha256(position.encode()).hexdigest()[:32]}"
            try:
                return await self._bucket.put_temporary(key, b"claimed", CLAIM_TTL, if_absent=True)
            except TemporaryKeyError:
                self._may_claim = False
            except BackendFull:
                pass
        return True

    async def _take_until_unexpired(
        self, queue: str, limit: int, now: int, taken: list[Leased]
    ) -> int | None:
        """Pull one message at a time, if the stream cannot be read. Each pull counts."""
        for count in range(limit):
            await self._fetcher.take([(queue, 1)], 0.0, taken)
            if len(taken) == count:
                return None
            if (expires := taken[-1].expires) is None or expires > now:
                await self._fetcher.puller.requeue([taken.pop()])
                return expires
        return now


def _position(consumer: Any) -> str:
    """Return a text that changes with each delivery of a consumer."""
    if consumer is None:
        return ""
    return (
        f"{consumer['stream_name']} {consumer['created']} {consumer['delivered']['consumer_seq']}"
    )
