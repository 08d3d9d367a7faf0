"""Messages as applications send them, for the benchmarks that use a client library.

Each message has its own message ID, correlation ID, three header values, and a JSON body of about
80 to 900 bytes. The generators are endless and seeded, so contenders receive the same content and
no message repeats in a later round.
"""

from __future__ import annotations

import json
from itertools import islice
from random import Random
from typing import TYPE_CHECKING, Any
from uuid import UUID

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["Batch", "Message", "as_blobs", "as_bytes", "as_dicts"]

type Message = tuple[Any, dict[str, Any]]
"""A body, and its properties as keyword arguments of `Producer.publish`."""

STATUSES = ("created", "paid", "shipped", "cancelled")


class Batch[T]:
    """The messages of one turn. Call `renew` before the timing starts."""

    def __init__(self, source: Iterator[T], size: int) -> None:
        self._source = source
        self._size = size
        self.messages: list[T] = []

    def renew(self) -> None:
        """Replace the messages with the next ones from the source."""
        self.messages = list(islice(self._source, self._size))


def as_dicts(seed: int = 0) -> Iterator[Message]:
    """Yield messages whose bodies the library has to serialize."""
    random = Random(seed)
    while True:
        yield _order(random), _properties(random)


def as_bytes(seed: int = 0) -> Iterator[Message]:
    """Yield messages whose bodies are already encoded."""
    for body, properties in as_dicts(seed):
        yield json.dumps(body).encode(), properties


def as_blobs(seed: int = 0) -> Iterator[bytes]:
    """Yield each message's properties and body as one value, for queues without properties."""
    for body, properties in as_bytes(seed):
        yield json.dumps(properties, separators=(",", ":")).encode() + b"\n" + body


def _order(random: Random) -> dict[str, Any]:
    return {
        "order": random.randrange(10**6),
        "status": random.choice(STATUSES),
        "items": [random.randrange(10**4) for _ in range(random.randint(1, 5))],
        "note": random.randbytes(random.randint(9, 403)).hex(),
    }


def _properties(random: Random) -> dict[str, Any]:
    return {
        "message_id": str(UUID(int=random.getrandbits(128), version=4)),
        "correlation_id": str(UUID(int=random.getrandbits(128), version=4)),
        "headers": {
            "traceparent": f"00-{random.randbytes(16).hex()}-{random.randbytes(8).hex()}-01",
            "tenant": f"tenant-{random.randrange(300)}",
            "user": random.randrange(10**6),
        },
    }
