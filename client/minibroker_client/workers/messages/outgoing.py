"""Builds the messages that a sender passes to its dialect."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from minibroker.common.lazy_imports import imported_class

from ...compression import forwarded_codec
from ...exchange import PERSISTENT_DELIVERY_MODE
from ...producer import Producer
from ...queue import Queue
from .models import to_plain
from .publishing import TrackedMessage

if TYPE_CHECKING:
    from uuid import UUID

type JobId = str | UUID | int | os.PathLike[str]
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
    definition: Queue | None = None
    delay: int = 0
    """In milliseconds."""
    timeout: float | None = None
    headers: dict[str, Any] | None = None
    serializer: str | None = None
    compression: str | None = None
    priority: int = 0
    is_unique: bool = False
    """Whether `headers` has the condition of a unique job."""

    def encode(self, body: Any, message_id: JobId | None) -> JobMessage:
        """Serialize and compress a body. The message ID defaults to a random one."""
        if message_id is not None and type(message_id) is not str:
            message_id = to_id(message_id)
        if self.is_unique and not message_id:
            raise ValueError("unique= requires message_id=, by which a duplicate is recognized")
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


def to_id(value: object) -> str:
    """Return a job's ID as text, or raise `TypeError`."""
    if isinstance(value, str):
        return str.__str__(value)  # `str` would return the name of an enum's member
    is_uuid = isinstance(value, imported_class("uuid", "UUID") or ())
    if is_uuid or type(value) is int:
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    raise TypeError(f"message_id must be a string, UUID, integer or path, got {value!r:.100}")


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
