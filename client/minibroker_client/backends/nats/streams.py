"""Queues as NATS work-queue streams, each with one durable consumer. Runs in an event loop.

Every queue name maps to a valid and unique NATS name. Letters, digits, `-`, `_` and `~` are kept,
and all other characters are percent-encoded as in URLs. With the prefix `minibroker`, the queue `a
b.c` has the subject `minibroker.a%20b%2Ec` and the stream `minibroker+a%20b%2Ec`. Source:
docs.nats.io, "Subject-Based Messaging" and "Naming Streams".
"""

from __future__ import annotations

import asyncio
import hashlib
import re
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import quote

from minibroker.common.unix_time import utc_datetime

from ...remote.driver import MIB, Outgoing, Refused, TooLarge
from ..core.deduplication import deduplication_id
from ..core.shared import wall_clock
from .connection import (
    NO_RESPONDERS,
    NO_SPACE_ERRORS,
    APIError,
    NatsConnection,
    PermissionDenied,
    Request,
    parse_api_reply,
    status_of,
)
from .error_texts import NO_MESSAGES, pull_status
from .limits import PullLimits, within
from .messages import MESSAGE_ID, SCHEDULE, encode_headers, payload_size
from .pulls import CONSUMER, PullRequest, pull_subject
from .replicas import Replicas

MAX_STREAM_NAME_LENGTH = 200
"""The longest stream name to use. Servers accept 255 characters and use the name for
a directory.
"""
MAX_STORED_BYTES = 32 * MIB - 4096
"""The file store's record limit, minus room for the subject. It applies with any `max_payload`.

Older servers confirm a larger message and then cannot read it. Source: nats-server, issue 6797.
"""
JETSTREAM_UNAVAILABLE = 10008
"""The error code of a server whose JetStream cluster is temporarily unavailable."""
EXCEEDS_MAX_MSG_SIZE = 10054
"""The error code for a message that exceeds its stream's `max_msg_size`."""
RETRY_DELAYS = (0.1, 0.25, 0.5, 1.0)
"""Seconds to wait before each retry while a stream elects a new leader."""
ACK_WAIT_CACHE_SECONDS = 1.0
"""How long `ack_wait` is cached. Another client can recreate or change the consumer."""
REPLY_OVERHEAD = 1024
"""An upper bound for the bytes that the API's reply adds to an encoded message."""


class StreamNames(NamedTuple):
    """The NATS stream and subject names of one queue."""

    stream: str
    subject: str
    """The subject that publishers send to."""
    delayed_subject: str
    """The subject prefix for delayed messages. Each message appends its own token."""


def _encode_token(text: str) -> str:
    # A subject token must not be empty or contain dots.
    return quote(text, safe="").replace(".", "%2E") or "%"


def stream_names(queue: str, prefix: str) -> StreamNames:
    """Return the NATS names of a queue."""
    first, second = _encode_token(prefix), _encode_token(queue)
    stream = f"{first}+{second}"
    if len(stream) > MAX_STREAM_NAME_LENGTH:
        digest = hashlib.sha256(stream.encode()).hexdigest()[:32]
        # only hashed names have two plus signs
        stream = f"{stream[: MAX_STREAM_NAME_LENGTH - 33]}+{digest}"
    return StreamNames(stream, f"{first}.{second}", f"{first}.{second}.later")


def bucket_name(prefix: str) -> str:
    """Return the bucket name for a prefix. NATS allows only letters, digits, `-` and `_`."""
    return re.sub(r"[^A-Za-z0-9-]", lambda found: f"_{ord(found[0]):X}_", prefix) + "-facts"


def to_nanoseconds(seconds: float) -> int:
    """Convert seconds to the unit of the JetStream API."""
    return int(seconds * 1e9)


@dataclass(slots=True, eq=False)
class RequeuedCount:
    """A lower bound for the number of requeued messages, which NATS counts as unacked.

    It counts the messages that this client has requeued. NATS delivers requeued messages first, so
    each later delivery to any client reduces the count by one.
    """

    count: int = 0
    consumer_sequence: int = 0
    """The number of the last delivery that `count` accounts for."""

    def add(self, count: int) -> None:
        """Count messages that this client has requeued."""
        self.count += count

    def note_delivery(self, consumer_sequence: int) -> None:
        """Account for all deliveries up to the one with the given number."""
        self.count = self.as_of(consumer_sequence)
        self.consumer_sequence = consumer_sequence

    def as_of(self, consumer_sequence: int) -> int:
        """Return the count after the delivery with the given number."""
        deliveries = consumer_sequence - self.consumer_sequence
        return max(self.count - deliveries, 0) if deliveries >= 0 else 0  # < 0: a new consumer


@dataclass(slots=True, eq=False)
class Stream:
    """The cached state of one queue's stream."""

    names: StreamNames
    exists: bool = False
    """Whether the stream and its consumer were found on the server."""
    replicas_checked: bool = False
    has_message_ttl: bool = False
    """Whether the queue has `x-message-ttl`."""
    supports_schedules: bool = False
    """Whether the stream can delay messages until they are due."""
    max_age_ms: int = 0
    """How long the stream retains a message, in milliseconds. 0 means no limit."""
    ack_wait: int = 0
    """The consumer's `ack_wait`, in nanoseconds. 0 means that it is unknown."""
    ack_wait_valid_until: float = 0.0
    limits: PullLimits = field(default_factory=PullLimits)
    requeued: RequeuedCount = field(default_factory=RequeuedCount)
    expired_through: tuple[str, int] = ("", 0)
    """The consumer's creation time, and the sequence up to which all messages have expired."""
    next_schedule_check: float = 0.0
    """The time of the next check for overdue schedules, on the event loop's clock."""
    due_times: dict[str, float] = field(default_factory=dict)
    """The due time of each schedule at the last check, in milliseconds, by subject."""


class Streams:
    """The streams under one prefix. Only `get` and `forget` may be called outside the loop."""

    def __init__(
        self,
        wire: NatsConnection,
        prefix: str,
        lease_seconds: float,
        options: Mapping[str, Any],
        cancel_pulls: Callable[[], Awaitable[None]],
    ) -> None:
        """Create the collection. `options` are the transport options, as for `NatsDriver`."""
        self._cancel_pulls = cancel_pulls
        self._wire = wire
        self._prefix = prefix
        self._lease_seconds = lease_seconds
        self.replicas = Replicas(wire, int(options.get("replicas", 1)))
        self.max_bytes = int(options.get("max_bytes", 0))
        """The size limit of each stream, in bytes. 0 leaves only the server's limit."""
        self.deduplicates = bool(options.get("deduplicate", False))
        self._streams: dict[str, Stream] = {}

    def get(self, queue: str) -> Stream:
        """Return the cached state of a queue, creating it on first use."""
        stream = self._streams.get(queue)
        if stream is None:
            stream = self._streams[queue] = Stream(stream_names(queue, self._prefix))
        return stream

    def forget(self, queue: str) -> None:
        """Drop the cached state of a queue."""
        self._streams.pop(queue, None)

    def pull_request(self, queue: str, limit: int) -> PullRequest:
        """Build the request for up to `limit` messages of a queue."""
        stream = self.get(queue)
        names, limits = stream.names, stream.limits
        batch = within(limit, limits.max_batch)
        return PullRequest(queue, names.stream, names.subject, batch, limits)

    async def declare(self, queue: str) -> None:
        """Create the queue's stream and consumer if they are missing on the server."""
        stream = self.get(queue)
        stream.exists = False
        try:
            # An existing stream keeps the settings that its administrator chose.
            if await self.ensure_consumer(stream):
                return
        except PermissionDenied:  # a user who may only publish can still repeat a declaration
            return
        await self._create_stream(stream.names)
        await self.ensure_consumer(stream)

    async def _create_stream(self, names: StreamNames) -> None:
        settings: dict[str, Any] = {
            "name": names.stream,
            "subjects": [names.subject, f"{names.delayed_subject}.*"],
            "retention": "workqueue",
            "storage": "file",
            "num_replicas": self.replicas.requested,
        }
        if self.max_bytes:  # by default, NATS enforces the limit by deleting the oldest messages
            settings |= {"max_bytes": self.max_bytes, "discard": "new"}
        else:  # the server does not accept schedules together with `discard: new`
            settings["allow_msg_schedules"] = True
        await self._wire.create(f"STREAM.CREATE.{names.stream}", settings)

    async def ensure_consumer(self, stream: Stream) -> bool:
        """Return whether the stream exists. If it does, make sure that its consumer exists too."""
        if stream.exists:
            return True
        info = await self._wire.api_or_none(f"STREAM.INFO.{stream.names.stream}")
        if info is None:
            return False
        self.replicas.check_queue(info["config"])
        stream.replicas_checked = True
        # A server that does not support the setting accepts it and then ignores it.
        stream.supports_schedules = bool(info["config"].get("allow_msg_schedules"))
        stream.max_age_ms = int(info["config"].get("max_age", 0)) // 1_000_000
        if await self.consumer_info(stream) is None:
            await self.create_consumer(stream.names.stream, CONSUMER, stream.names.subject)
        stream.exists = True
        return True

    async def create_consumer(
        self, stream: str, name: str, subject: str, is_temporary: bool = False
    ) -> None:
        """Create a consumer unless it exists. The server deletes an idle temporary one."""
        settings = {
            "durable_name": name,
            "ack_policy": "explicit",
            "ack_wait": to_nanoseconds(self._lease_seconds),
            "max_deliver": -1,
            "max_ack_pending": -1,
            "max_waiting": 8192,
            "filter_subject": subject,
        }
        if is_temporary:
            settings["inactive_threshold"] = settings["ack_wait"]
        request = {"stream_name": stream, "config": settings, "action": "create"}
        await self._wire.create(f"CONSUMER.DURABLE.CREATE.{stream}.{name}", request)

    async def consumer_info(self, stream: Stream) -> Any:
        """Return the state of a queue's consumer, or `None` if it does not exist."""
        info = await self._wire.api_or_none(f"CONSUMER.INFO.{stream.names.stream}.{CONSUMER}")
        if info is None:
            stream.exists, stream.ack_wait, stream.ack_wait_valid_until = False, 0, 0.0
        else:
            stream.ack_wait = info["config"]["ack_wait"]
            stream.ack_wait_valid_until = asyncio.get_running_loop().time() + ACK_WAIT_CACHE_SECONDS
            before, stream.limits = stream.limits, PullLimits.from_info(info)
            if stream.limits.may_withhold and not before.may_withhold:
                await self._cancel_pulls()  # an earlier pull may have no expiry time
        return info

    async def ack_wait(self, queue: str) -> int:
        """Return the `ack_wait` of a queue's consumer in nanoseconds, or 0 if it does not exist."""
        stream = self.get(queue)
        if asyncio.get_running_loop().time() >= stream.ack_wait_valid_until:
            with suppress(APIError):  # during a leader election, the cached value has to do
                await self.consumer_info(stream)
        return stream.ack_wait

    async def size(self, queue: str) -> int:
        """Count the undelivered messages, and those that this client has requeued."""
        return (await self._count(self.get(queue)))[0]

    async def size_range(self, queue: str) -> tuple[int, int]:
        """Return `size`, and `size` plus the messages that are either leased or requeued."""
        ready, unacked = await self._count(self.get(queue))
        return ready, ready + unacked

    async def is_empty(self, queue: str) -> bool:
        """Return whether the queue has no message that a pull could return."""
        stream = self.get(queue)
        ready, unacked = await self._count(stream)
        return not ready and not (unacked and await self.has_ready_message(stream))

    async def _count(self, stream: Stream) -> tuple[int, int]:
        """Return the number of messages that are known to be ready, and of all other messages."""
        names = stream.names
        # The consumer's own pending count lags behind, so use the stream's count.
        only_due = {"subjects_filter": names.subject}
        info, consumer = await asyncio.gather(
            self._wire.api_or_none(f"STREAM.INFO.{names.stream}", only_due),
            self.consumer_info(stream),
        )
        stored = (info["state"].get("subjects") or {}).get(names.subject, 0) if info else 0
        if consumer is None:
            return stored, 0
        requeued = stream.requeued.as_of(consumer["delivered"]["consumer_seq"])
        unacked = max(consumer["num_ack_pending"] - requeued, 0)
        return max(stored - unacked, 0), unacked

    async def has_ready_message(self, stream: Stream) -> bool:
        """Return whether a pull could return a message, without delivering one.

        No message fits into this pull, so the server only replies with a status. As a side effect,
        it moves the first requeued message behind the other requeued messages.
        """
        probe = stream.limits.encode_pull(batch=1, wait=0, max_bytes=1)
        subject = pull_subject(self._wire, stream.names.stream)
        [answer] = await self._wire.request_all([(subject, probe, None)])
        return not pull_status(answer).startswith(NO_MESSAGES)

    async def replies_fit(self, stream: Stream) -> bool:
        """Return whether any message of the stream can be read safely.

        The API encodes a message in base64. A leaf node drops its connection to the hub, for all
        its clients, if that reply exceeds `max_payload`. Only the stream's total size is known.
        """
        if not self._wire.jetstream_is_remote:
            return True
        info = await self._wire.api_or_none(f"STREAM.INFO.{stream.names.stream}")
        stored = info["state"]["bytes"] if info else 0
        return bool(stored * 4 // 3 + REPLY_OVERHEAD <= self._wire.client.max_payload)

    async def put(self, batch: Sequence[Outgoing]) -> list[Refused]:
        """Publish all messages, wait for JetStream's replies, and return the rejections."""
        requests: list[Request] = []
        indexes: list[int] = []
        refused: list[Refused] = []
        for index, outgoing in enumerate(batch):
            request = await self._publish_request(outgoing)
            if reason := self._size_error(payload_size(request[2] or {}, request[1])):
                refused.append(TooLarge(index, reason))
            elif reason := self._delay_error(outgoing):
                refused.append(Refused(index, reason))
            else:
                requests.append(request)
                indexes.append(index)
        answers = await self._publish(requests, [batch[position].queue for position in indexes])
        for index, answer in zip(indexes, answers, strict=True):
            if status_of(answer) == NO_RESPONDERS:
                stream = self.get(batch[index].queue)
                text = "has no leader" if stream.exists else "does not exist"
                text = f"queue {batch[index].queue!r} {text} in NATS"
                refused.append(Refused(index, text, stream.exists))
            elif b'"error"' in answer.data:
                try:
                    parse_api_reply(answer, "publish")
                except APIError as error:
                    if error.err_code == JETSTREAM_UNAVAILABLE:
                        raise
                    kind = TooLarge if error.err_code == EXCEEDS_MAX_MSG_SIZE else Refused
                    refused.append(kind(index, str(error), error.err_code in NO_SPACE_ERRORS))
        return refused

    def _delay_error(self, outgoing: Outgoing) -> str:
        max_age_ms = self.get(outgoing.queue).max_age_ms
        if 0 < max_age_ms <= outgoing.delay:
            return (
                f"NATS deletes messages in queue {outgoing.queue!r} after {max_age_ms / 1000:g} s, "
                "so the delay must be shorter"
            )
        return ""

    def _size_error(self, size: int) -> str:
        max_payload = self._wire.client.max_payload
        if size > max_payload:
            limit = f"the NATS server's max_payload is {max_payload}"
        elif size > MAX_STORED_BYTES:
            limit = f"JetStream stores at most {MAX_STORED_BYTES}"
        else:
            return ""
        return f"the message is {size} bytes with its properties, but {limit}"

    async def _publish(self, requests: Sequence[Request], queues: Sequence[str]) -> list[Any]:
        """Send publish requests and return the replies. Retry while a stream has no leader."""
        answers = await self._wire.request_all(requests)
        for pause in RETRY_DELAYS:
            silent = [at for at, each in enumerate(answers) if status_of(each) == NO_RESPONDERS]
            for queue in {queues[at] for at in silent}:
                self.get(queue).exists = False
                await self.ensure_consumer(self.get(queue))
            again = [at for at in silent if self.get(queues[at]).exists]
            if not again:
                break
            await asyncio.sleep(pause)
            repeated = await self._wire.request_all([requests[at] for at in again])
            for at, answer in zip(again, repeated, strict=True):
                answers[at] = answer
        return answers

    async def _publish_request(self, outgoing: Outgoing) -> Request:
        stream = self.get(outgoing.queue)
        body, message_id = outgoing.message.body, outgoing.message.properties.message_id
        subject, due = stream.names.subject, None
        if self.replicas.requested > 1 and not stream.replicas_checked:  # it was not declared here
            stream.replicas_checked = True
            with suppress(APIError, PermissionDenied):
                await self.ensure_consumer(stream)
        if outgoing.delay:
            await self.ensure_consumer(stream)
            due = wall_clock() + outgoing.delay
        headers = encode_headers(outgoing, None if stream.supports_schedules else due)
        if due is not None and stream.supports_schedules:
            at = utc_datetime(due / 1000).isoformat(timespec="milliseconds")
            headers[SCHEDULE] = f"@at {at.removesuffix('+00:00')}Z"
            headers["Nats-Schedule-Target"] = subject
            # Each schedule needs its own subject. The due time in it is for `overdue`.
            subject = f"{stream.names.delayed_subject}.{due:015}-{secrets.token_hex(8)}"
        if self.deduplicates and "message_id" in headers:
            name = deduplication_id(outgoing.message)
            if name == message_id:  # a message that re-enters a queue needs no deduplication ID
                headers[MESSAGE_ID] = name
        return subject, body, headers

    async def delete(self, queue: str) -> None:
        """Delete the queue's stream and its consumer."""
        self.forget(queue)
        await self._wire.api_or_none(f"STREAM.DELETE.{stream_names(queue, self._prefix).stream}")
