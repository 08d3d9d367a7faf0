"""How a queue lies in Redis: its keys, and what is under them.

A stream with one consumer group is the default: it is the fastest, and `redis-cli` shows it. A
sorted set keeps priorities and the exact order, also of what was given back.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from typing import Any, ClassVar

import msgpack

from minibroker.model.message import Message

from ..driver import Leased, Outgoing, QueueInfo
from ..fields import fields_of, foreign, message_of, number_in
from .scripts import SORTED_FUNCTIONS, SORTED_STEPS, STREAM_FUNCTIONS, STREAM_STEPS, scripts_of


def layout_of(queue: QueueInfo, prefix: str) -> Layout:
    """The layout that a queue's arguments ask for.

    `x-max-priority` asks for sorted sets, and so does `x-redis-layout` "sorted"; ValueError for
    another value of that than "stream".
    """
    asked = queue.arguments.get("x-redis-layout")
    if asked not in {None, "stream", "sorted"}:
        raise ValueError(
            f"queue {queue.name!r}: x-redis-layout is 'stream' or 'sorted', not {asked!r}"
        )
    highest = queue.arguments.get("x-max-priority")
    if highest is not None or asked == "sorted":
        return SortedLayout(queue.name, prefix, highest or 0)
    return StreamLayout(queue.name, prefix)


class Layout(ABC):
    """One queue. `scripts` has its steps by name."""

    scripts: ClassVar[dict[str, str]]
    parts: ClassVar[tuple[str, ...]]

    def __init__(self, queue: str, prefix: str) -> None:
        self.queue = queue
        # The braces keep all keys of a queue in one slot of a cluster.
        base = f"{prefix}:{{{queue}}}"
        self.keys = [base + part for part in self.parts]
        self.counters = [f"{self.keys[0]}:held-ids", f"{self.keys[0]}:seq"]
        self.looked = 0.0
        """When leases that have ended were last looked for, by the monotonic clock; 0: never."""

    @abstractmethod
    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """A step and its arguments; without a step they are a command."""

    @abstractmethod
    def leased(self, answer: Any, consumer: str) -> list[Leased]:
        """The messages that `take` answered with."""


class StreamLayout(Layout):
    """A stream with one group; pending entries are leases."""

    scripts = scripts_of(STREAM_FUNCTIONS, STREAM_STEPS)
    parts = ("", ":returned", ":delayed", ":held", ":wake")

    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """XADD, or a hash and a sorted set until it is due."""
        pairs = [part for pair in _fields(outgoing).items() for part in pair]
        if outgoing.delay:
            return "hold", [outgoing.delay, msgpack.packb(pairs, use_bin_type=False)]
        return None, ["XADD", self.keys[0], "*", *pairs]

    def leased(self, answer: Any, consumer: str) -> list[Leased]:
        """Of each entry its id, its fields or only its body, and how often it was handed out."""
        values = msgpack.unpackb(answer, raw=True) if isinstance(answer, bytes) else answer
        leased: list[Leased] = []
        for entry, fields, count in zip(values[::3], values[1::3], values[2::3], strict=True):
            if isinstance(fields, bytes):
                like, expires = leased[-1].message, leased[-1].expires
                message = Message(like.exchange, like.routing_key, like.properties, fields)
            else:
                found = dict(zip(fields[::2], fields[1::2], strict=True))
                message, expires = _read(found, self.queue)
            leased.append(Leased(self.queue, (entry, consumer, count + 1), message, count, expires))
        return leased


class SortedLayout(Layout):
    """Sorted sets of what is ready and leased, and a hash of bodies."""

    scripts = scripts_of(SORTED_FUNCTIONS, SORTED_STEPS)
    parts = (":ready", ":leases", ":delayed", ":bodies", ":scores", ":counts", ":owners", ":wake")

    def __init__(self, queue: str, prefix: str, highest: int) -> None:
        super().__init__(queue, prefix)
        self.highest = highest

    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """By its priority, and behind those that have the same."""
        priority = min(outgoing.message.properties.priority or 0, self.highest)
        fields = {name.encode(): value for name, value in _fields(outgoing).items()}
        return "put", [outgoing.delay, priority, msgpack.packb(fields)]

    def leased(self, answer: Any, consumer: str) -> list[Leased]:
        """Of each message its number, packed fields, how often it was handed out, and its owner."""
        leased = []
        for number, packed, count, owner in answer:
            message, expires = _read(msgpack.unpackb(packed, raw=True), self.queue)
            leased.append(Leased(self.queue, (number, owner), message, count, expires))
        return leased


def _fields(outgoing: Outgoing) -> dict[str, str | bytes]:
    return {"body": outgoing.message.body, **fields_of(outgoing)}


def _read(fields: dict[bytes, bytes], queue: str) -> tuple[Message, int | None]:
    """The message of such fields, and when it expires."""
    body = fields.pop(b"body", None)
    texts = {_text(name): _text(value) for name, value in fields.items()}
    if body is None:  # of another program
        return foreign(json.dumps(texts).encode(), queue, "application/json"), None
    return message_of(texts, body, queue), number_in(texts.get("expires"))


def _text(value: Any) -> str:
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
