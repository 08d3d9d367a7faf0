"""Builds the messages that a sender passes to its dialect."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ..aio.batches import TrackedMessage
from ..compression import forwarded_codec
from ..exchange import PERSISTENT_DELIVERY_MODE
from ..producer import Producer
from ..queue import Queue
from .models import to_plain

UUID_FIXED_BITS, UUID_VERSION_4 = 0xF000_C000 << 48, 0x4000_8000 << 48
_ENCODER = Producer(None)


@dataclass(slots=True, eq=False)
class JobMessage(TrackedMessage):
    """The message of one job."""

    message_id: str
    source: Any
    """The body as the application has passed it."""
    size: int
    """The size of the serialized body before compression, in bytes."""


@dataclass(slots=True, eq=False)
class OutgoingJob:
    """The destination and the options of one `send` or `send_many`."""

    queue: str
    definition: Queue | None
    delay: int
    """In milliseconds."""
    timeout: float | None
    headers: dict[str, Any] | None
    serializer: str | None
    compression: str | None
    priority: int

    def encode(self, body: Any, message_id: str | None) -> JobMessage:
        """Serialize and compress a body. The message ID defaults to a random one."""
        message_id, plain = message_id or _random_id(), to_plain(body, self.serializer)
        serializer = self.serializer or Producer.serializer
        content_type, encoding, data = _ENCODER._encode(plain, serializer, None, None)
        codec = compression_for(body, self.headers, self.compression)
        encoded, headers = _ENCODER._compressed(
            data, self.headers, Producer.compression if codec is None else codec
        )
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
    if headers and "compression" in headers:
        return compression or forwarded_codec(body, headers["compression"])
    return compression


def _random_id() -> str:
    """Return the equivalent of `uuid4().hex`, in half the time."""
    return f"{int.from_bytes(os.urandom(16)) & ~UUID_FIXED_BITS | UUID_VERSION_4:032x}"
