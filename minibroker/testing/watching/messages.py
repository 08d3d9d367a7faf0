"""The message views that tests receive: published, queued and dead-lettered messages."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from ...common.content_types import parse_content_type
from ...history import DeathRecord, PublishRecord
from ...history.records import Failure
from ...history.worker_copies import failure_in
from ...management.body_codec import body_type
from ...model.message import Message
from ...model.naming import describe_exchange
from ...model.queues import BaseQueue, Entry, Queue
from ...model.queues.listing import ready_entries
from ...model.queues.stream import Stream
from ...wire.properties import Properties
from ..formatting import requeued_text, truncated_repr

type EntryKey = tuple[str, str, int]
"""Identifies an entry by virtual host, queue name and sequence number."""
UNSAFE_CONTENT_TYPES = {"application/x-python-serialize"}
"""Content types that are never decoded, because decoding would run code chosen by the sender."""
GZIP_STARTS = (b"\x1f\x8b", b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda")
"""The first bytes of the gzip and zlib formats."""


class MessageView:
    """A view of a message: `body` is decoded by content type, and `raw` is the published bytes."""

    def __init__(self, message: Message) -> None:
        self.message = message

    @property
    def raw(self) -> bytes:
        """The body as bytes."""
        return self.message.body

    @property
    def body(self) -> object:
        """The body, decoded according to its content type; see `decoded`."""
        if not hasattr(self, "_body"):
            self._body: object = decoded(self.message.body, self.message.properties)
        return self._body

    @property
    def exchange(self) -> str:
        """The exchange that the message was published to, or "" for the default exchange."""
        return self.message.exchange

    @property
    def routing_key(self) -> str:
        """The routing key."""
        return self.message.routing_key

    @property
    def properties(self) -> Properties:
        """The message properties; see `Properties.as_dict`."""
        return self.message.properties

    @property
    def headers(self) -> Mapping[str, object]:
        """The headers, which are empty if the message has none."""
        return self.message.headers

    @property
    def message_id(self) -> str | None:
        """The `message_id` property."""
        return self.message.properties.message_id

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self}>"

    def __str__(self) -> str:
        where = f"exchange {self.exchange!r}" if self.exchange else "default exchange"
        return f"{where}, routing key {self.routing_key!r}: {truncated_repr(self.body)}"


class PublishedMessage(PublishRecord, MessageView):
    """A published message, with its publisher and its routing result."""


@dataclass(slots=True, eq=False, repr=False)
class QueuedMessage(MessageView):
    """A view of a message in a queue. Creating the view does not remove the message."""

    message: Message
    redelivered: bool
    """Whether the message has been delivered before."""
    expires: int | None = None
    """The expiration time in milliseconds since the epoch, or `None` if there is none."""
    requeued: int | None = None
    """The number of times that the message was requeued, or `None` if that is unknown."""

    def __str__(self) -> str:
        return f"{MessageView.__str__(self)}{requeued_text(self.requeued or 0)}"


class DeadMessage(DeathRecord, MessageView):
    """A message that a queue or its `Worker` dead-lettered or dropped, as it was in that queue."""

    @property
    def exception(self) -> str | None:
        """The class name and text of the exception for which a `Worker` dead-lettered it."""
        return self._failure.exception if self._failure else None

    @property
    def traceback(self) -> str | None:
        """The end of the traceback of `exception`, or `None` if there is none."""
        return self._failure.traceback if self._failure else None

    @property
    def _failure(self) -> Failure | None:
        return failure_in(self.letter.headers) if self.by_worker and self.letter else None

    def __str__(self) -> str:
        return (
            f"queue {self.queue!r} ({self.reason}, {self._outcome()}): {truncated_repr(self.body)}"
        )

    def _outcome(self) -> str:
        letter, exchange = self.letter, self.dead_letter_exchange
        if letter is None:
            missing = "dead-letter exchange" if exchange is None else describe_exchange(exchange)
            return f"dropped because there is no {missing}"
        refused = "".join(f"; {why}" for why in self.refusals.values())
        if self.to:
            cause = f" after {self._failure.headline}" if self._failure else ""
            return f"dead-lettered to {', '.join(map(repr, self.to))}{cause}{refused}"
        by = f"{describe_exchange(letter.exchange)} with routing key {letter.routing_key!r}"
        return f"dead-lettered to {by}, but reached no queue{refused}"


def entries_in_memory(queue: BaseQueue) -> list[Entry]:
    """Return a queue's ready entries, in any order, except those that are paged out."""
    if isinstance(queue, Queue):
        return [piece for _, _, piece in queue.ready.pieces() if isinstance(piece, Entry)]
    return ready_entries(queue) if queue.store is None else []


def entry_key(entry: Entry) -> EntryKey:
    """Return a key for an entry that stays valid across a restart."""
    queue = entry.queue
    return queue.vhost.name, queue.name, entry.seq


def original_of(entry: Entry) -> Message:
    """Return an entry's message as it was published, without headers added on delivery.

    A stream adds the offset to each delivery, and has the original only while it retains the
    message.
    """
    queue = entry.queue
    if isinstance(queue, Stream) and queue.offsets.first <= entry.seq < queue.offsets.next:
        return queue.offsets.at(entry.seq).message
    return queue.original_message(entry)


# -- decoding bodies, so that assertions can compare them


def decompressed(body: bytes, properties: Properties, guess: bool = False) -> bytes:
    """Decompress a body according to its `compression` header or its content encoding.

    With `guess`, an unlabelled gzip or zlib body is recognized too. The bytes are returned
    unchanged if decompression fails.
    """
    label = (properties.headers or {}).get("compression")
    if not isinstance(label, str):  # a string may name a codec that the program has registered
        codec = body_type(properties).codec
        label = None if codec is None else codec.content_type
    if label is None and guess and body.startswith(GZIP_STARTS):
        label = "gzip"
    if label is None:
        return body
    from minibroker_client import compression  # noqa: PLC0415 -- lazy import
    from minibroker_client.exceptions import SerializationError  # noqa: PLC0415 -- lazy import

    try:
        return compression.decompress(body, label)
    except SerializationError, ValueError, LookupError:
        return body


def decoded(body: bytes, properties: Properties) -> object:
    """Decompress a body, and decode it according to its content type: text, JSON, msgpack or YAML.

    The result is bytes if the content type is unknown or decoding fails.
    """
    plain, content_type = decompressed(body, properties), properties.content_type
    parsed = parse_content_type(content_type)
    if content_type is None or parsed.media_type in UNSAFE_CONTENT_TYPES:
        return plain
    from minibroker_client import serialization  # noqa: PLC0415 -- lazy import
    from minibroker_client.exceptions import SerializationError  # noqa: PLC0415 -- lazy import

    registry = serialization.registry
    encoding = parsed.text_encoding(_character_encoding(properties))
    try:
        if parsed.media_type.startswith("text/"):
            return plain.decode(encoding or "utf-8")
        if parsed.is_json and registry._match(content_type) not in registry.type_to_name:
            content_type = "application/json"
        return serialization.loads(plain, content_type, encoding or "binary", accept=[content_type])
    except SerializationError, ValueError, LookupError:
        return plain


def _character_encoding(properties: Properties) -> str | None:
    """Return the content encoding without its compression: "UTF-8" for Spring's "gzip:UTF-8"."""
    parts = map(str.strip, re.split("[:,]", properties.content_encoding or ""))
    return next(
        (each for each in parts if not body_type(Properties(content_encoding=each)).codec), None
    )
