"""The size limits of a SendMessageBatch request."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ..core.driver import MIB
from .messages import MAX_BATCH_SIZE

MAX_BATCH_BYTES = MIB
"""The maximum total size of the messages in one request, in bytes."""


def entry_size(entry: dict[str, Any]) -> int:
    """Return the size of a message and its attributes in bytes, as SQS counts it."""
    size = len(entry["MessageBody"].encode())
    for name, value in entry["MessageAttributes"].items():
        data = value.get("BinaryValue") or value.get("StringValue", "").encode()
        size += len(name) + len(value["DataType"]) + len(data)
    return size


def split_into_batches(entries: list[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Split entries into batches within the count and size limits of one request."""
    batch: list[dict[str, Any]] = []
    size = 0
    for entry in entries:
        more = entry_size(entry)
        if batch and (len(batch) == MAX_BATCH_SIZE or size + more > MAX_BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(entry)
        size += more
    if batch:
        yield batch
