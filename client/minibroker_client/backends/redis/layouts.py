"""The storage layouts of a queue in Redis: its keys and their contents.

The default layout is a stream with one consumer group. It is the fastest and is easy to inspect
with `redis-cli`. The sorted-set layout supports priorities and keeps the exact order, even for
requeued messages.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from itertools import chain
from typing import Any, ClassVar

import msgpack

from minibroker.model.message import Message

from ...remote.driver import Leased, Outgoing, QueueInfo
from ...remote.fields import foreign, message_from_fields, outgoing_to_fields, parse_time
from .scripts import SORTED_FUNCTIONS, SORTED_STEPS, STREAM_FUNCTIONS, STREAM_STEPS, build_scripts


def choose_layout(queue: QueueInfo, base: str) -> Layout:
    """Choose the layout for a queue from its arguments. All its keys start with `base`.

    `x-max-priority` or `x-redis-layout="sorted"` selects sorted sets. The default is a stream.

    Raises:
        ValueError: `x-redis-layout` is neither "stream" nor "sorted".
    """
    asked = queue.arguments.get("x-redis-layout")
    if asked not in {None, "stream", "sorted"}:
        raise ValueError(
            f"queue {queue.name!r}: x-redis-layout must be 'stream' or 'sorted', not {asked!r}"
        )
    highest = queue.arguments.get("x-max-priority")
    if highest is not None or asked == "sorted":
        return SortedLayout(queue.name, base, highest or 0)
    return StreamLayout(queue.name, base)


class Layout(ABC):
    """The keys and encoding of one queue. `scripts` has the Lua script for each operation."""

    scripts: dict[str, str]
    key_suffixes: ClassVar[tuple[str, ...]]

    def __init__(self, queue: str, base: str) -> None:
        self.queue = queue
        self.keys = [base + part for part in self.key_suffixes]
        self.counters = [f"{self.keys[0]}:held-ids", f"{self.keys[0]}:seq"]
        self.last_expiry_check = 0.0
        """The monotonic time of the last check for expired leases, or 0 before the first check."""

    @abstractmethod
    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """Return the script name and arguments that store a message.

        If the name is `None`, the arguments are a plain Redis command.
        """

    @abstractmethod
    def decode(self, answer: Any, consumer: str) -> list[Leased]:
        """Decode the messages in the reply of the `take` script."""


class StreamLayout(Layout):
    """A queue stored as a stream with one consumer group. Pending entries are the leases."""

    scripts = build_scripts(STREAM_FUNCTIONS, STREAM_STEPS)
    key_suffixes = ("", ":returned", ":delayed", ":held", ":wake")

    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """Return an XADD command, or the `hold` script call for a delayed message."""
        pairs = list(chain.from_iterable(_fields(outgoing).items()))
        if outgoing.delay:
            return "hold", [outgoing.delay, msgpack.packb(pairs, use_bin_type=False)]
        return None, ["XADD", self.keys[0], "*", *pairs]

    def decode(self, answer: Any, consumer: str) -> list[Leased]:
        """Decode the reply of the `take` script: entry ID, fields and earlier deliveries.

        An entry has only its body if its other fields equal the previous entry's.
        """
        values = msgpack.unpackb(answer, raw=True) if isinstance(answer, bytes) else answer
        leased: list[Leased] = []
        for entry, fields, count in zip(values[::3], values[1::3], values[2::3], strict=True):
            if isinstance(fields, bytes):
                previous, expires = leased[-1].message, leased[-1].expires
                message = Message(
                    previous.exchange, previous.routing_key, previous.properties, fields
                )
            else:
                found = dict(zip(fields[::2], fields[1::2], strict=True))
                message, expires = _decode_fields(found, self.queue)
            leased.append(Leased(self.queue, (entry, consumer, count + 1), message, count, expires))
        return leased


class SortedLayout(Layout):
    """A queue stored as sorted sets of ready and leased messages, with a hash of bodies."""

    scripts = build_scripts(SORTED_FUNCTIONS, SORTED_STEPS)
    key_suffixes = (
        ":ready",
        ":leases",
        ":delayed",
        ":bodies",
        ":scores",
        ":counts",
        ":owners",
        ":wake",
    )

    def __init__(self, queue: str, base: str, highest: int) -> None:
        super().__init__(queue, base)
        self.max_priority = highest

    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """Return the `put` script call, which orders by priority and then by arrival."""
        priority = min(outgoing.message.properties.priority or 0, self.max_priority)
        fields = {name.encode(): value for name, value in _fields(outgoing).items()}
        return "put", [outgoing.delay, priority, msgpack.packb(fields)]

    def decode(self, answer: Any, consumer: str) -> list[Leased]:
        """Decode the reply of the `take` script: number, fields, earlier deliveries and owner."""
        leased = []
        for number, packed, count, owner in answer:
            message, expires = _decode_fields(msgpack.unpackb(packed, raw=True), self.queue)
            leased.append(Leased(self.queue, (number, owner), message, count, expires))
        return leased


def _fields(outgoing: Outgoing) -> dict[str, str | bytes]:
    return {"body": outgoing.message.body, **outgoing_to_fields(outgoing)}


def _decode_fields(fields: dict[bytes, bytes], queue: str) -> tuple[Message, int | None]:
    """Decode stored fields into a message and its expiry time."""
    body = fields.pop(b"body", None)
    strings = {
        name.decode("utf-8", "backslashreplace"): value.decode("utf-8", "backslashreplace")
        for name, value in fields.items()
    }
    if body is None:  # written by another program
        return foreign(json.dumps(strings).encode(), queue, "application/json"), None
    return message_from_fields(strings, body, queue), parse_time(strings, "expires")
