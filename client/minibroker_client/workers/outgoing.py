"""Builds the messages that a sender passes to its dialect."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

from ..aio.batches import TrackedMessage
from ..exchange import PERSISTENT_DELIVERY_MODE
from ..producer import Producer
from ..queue import Queue
from .models import to_plain


@dataclass(slots=True, eq=False)
class JobMessage(TrackedMessage):
    """The message of one job."""

    message_id: str
    source: Any
    """The body as the application has passed it."""
    size: int
    """The size of the serialized body before compression, in bytes."""


@dataclass(slots=True, eq=False)
class Outgoing:
    """The destination and the options of one `send` or `send_many`."""

    queue: str
    definition: Queue | None
    delay: int
    """In milliseconds."""
    timeout: float | None
    headers: dict[str, Any]
    serializer: str | None
    compression: str | None
    priority: int
    _encoder: Producer = field(default_factory=lambda: Producer(None), init=False)

    def encode(self, body: Any, message_id: str | None) -> JobMessage:
        """Serialize and compress a body. The message ID defaults to a random one."""
        encoder, message_id = self._encoder, message_id or uuid4().hex
        content_type, encoding, data = encoder._encode(
            to_plain(body, self.serializer), self.serializer, None, None
        )
        compression = compression_for(body, self.headers, self.compression)
        encoded, headers = encoder._compressed(data, self.headers, compression)
        properties = {
            "content_type": content_type, "content_encoding": encoding, "headers": headers or None,
            "delivery_mode": PERSISTENT_DELIVERY_MODE, "priority": self.priority,
            "message_id": message_id,
        }  # fmt: skip
        return JobMessage(encoded, properties, message_id, body, len(data))


def compression_for(
    body: Any, headers: Mapping[str, Any] | None, compression: str | None
) -> str | None:
    """Return the given codec, or the one in headers that were forwarded from another message."""
    if headers and not isinstance(body, bytes | bytearray | memoryview):
        return compression or headers.get("compression")
    return compression
