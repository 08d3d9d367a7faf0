"""How a queue lies in Redis. Knows the keys and what lies under them, and runs no command itself.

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
from ..fields import foreign, message_of, number_in, texts_of
from .scripts import SORTED, STREAM

GROUP = "minibroker"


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

    @abstractmethod
    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """A step and its arguments; without a step they are a command."""

    def rows(self, answer: Any) -> Any:
        """What `take` answered, one row for each message."""
        return answer

    @abstractmethod
    def leased(self, row: Any, consumer: str) -> Leased:
        """The message of a row."""


class StreamLayout(Layout):
    """A stream with one group; pending entries are leases."""

    scripts = STREAM
    parts = ("", ":returned", ":delayed", ":held", ":wake")

    def __init__(self, queue: str, prefix: str) -> None:
        super().__init__(queue, prefix)
        self._last: tuple[list[bytes], Leased] | None = None
        """The last message, and its fields but the body: the next one often has the same."""

    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """XADD, or a hash and a sorted set until it is due."""
        fields = _fields(outgoing)
        if outgoing.delay:
            pairs = [part for pair in fields.items() for part in pair]
            return "hold", [outgoing.delay, msgpack.packb(pairs, use_bin_type=False)]
        command: list[str | bytes] = ["XADD", self.keys[0], "*"]
        for pair in fields.items():
            command += pair
        return None, command

    def rows(self, answer: Any) -> Any:
        """See the base: packed where bodies are short."""
        return msgpack.unpackb(answer, raw=True) if isinstance(answer, bytes) else answer

    def leased(self, row: Any, consumer: str) -> Leased:
        """An entry: its id, fields, and how often it was handed out."""
        entry, fields, count = row
        token = (entry, f"{consumer}:{count + 1}".encode())
        name, body, *others = fields
        if name == b"body" and self._last is not None and self._last[0] == others:
            last = self._last[1]
            like = last.message
            message = Message(like.exchange, like.routing_key, like.properties, body)
            return Leased(self.queue, token, message, count, last.expires)
        found = dict(zip(fields[::2], fields[1::2], strict=True))
        leased = _leased(self.queue, token, found, count)
        if name == b"body":
            self._last = others, leased
        return leased


class SortedLayout(Layout):
    """Sorted sets of what is ready and leased, and a hash of bodies."""

    scripts = SORTED
    parts = (":ready", ":leases", ":delayed", ":bodies", ":scores", ":counts", ":owners", ":wake")

    def __init__(self, queue: str, prefix: str, highest: int) -> None:
        super().__init__(queue, prefix)
        self.highest = highest

    def put(self, outgoing: Outgoing) -> tuple[str | None, list[Any]]:
        """By its priority, and behind those that have the same."""
        priority = min(outgoing.message.properties.priority or 0, self.highest)
        fields = {name.encode(): value for name, value in _fields(outgoing).items()}
        return "put", [outgoing.delay, priority, msgpack.packb(fields)]

    def leased(self, row: Any, consumer: str) -> Leased:
        """A message: its number, packed fields, count, and who has it."""
        number, packed, count, owner = row
        found = msgpack.unpackb(packed, raw=True)
        return _leased(self.queue, (number, owner), found, count)


def _fields(outgoing: Outgoing) -> dict[str, str | bytes]:
    fields: dict[str, str | bytes] = {"body": outgoing.message.body, **texts_of(outgoing.message)}
    if outgoing.expires is not None:
        fields["expires"] = str(outgoing.expires)
    return fields


def _leased(queue: str, token: Any, found: dict[bytes, bytes], count: int) -> Leased:
    body = found.pop(b"body", None)
    texts = {_text(name): _text(value) for name, value in found.items()}
    if body is None:  # of another program
        message = foreign(json.dumps(texts).encode(), queue, "application/json")
        return Leased(queue, token, message, count)
    expires = number_in(texts.pop("expires", None))
    return Leased(queue, token, message_of(texts, body, queue), count, expires)


def _text(value: Any) -> str:
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
