"""A program: operations of clients on a broker, as data.

An operation is a method of AMQP by its name, with its fields, on a channel of a connection; or one
of four things that are no method: `connection.drop` closes the socket, `pause` lets time pass,
`connection.close` and `channel.close` are those of the client.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal

from ...wire.as_json import Json, bytes_to_json

_DEFAULTS = {"arguments": {}, "properties": {}, "body": "", "times": 1, "more": False, "raw": False}
_TABLES = {"arguments", "headers"}


@dataclass(frozen=True, slots=True)
class Operation:
    """What one client does."""

    connection: int
    channel: int
    method: str
    arguments: dict[str, Json] = field(default_factory=dict)
    """The fields of the method's record that are not its defaults; tables as in `wire.as_json`.

    A delivery tag is a number, or `["newest", n]` or `["oldest", n]` of those not yet settled.
    """
    properties: dict[str, Json] = field(default_factory=dict)
    body: str = ""
    times: int = 1
    """How often it is published; each body is numbered then."""
    more: bool = False
    """Whether the next operation follows at once, without seeing what this one led to."""
    raw: bool = False
    """Whether it is sent also on a channel that is not open."""

    def bodies(self) -> list[str]:
        """The bodies of the messages that it publishes."""
        if self.times == 1:
            return [self.body]
        return [f"{self.body}{number + 1}" for number in range(self.times)]

    def to_json(self) -> Json:
        """As JSON, without what is as usual."""
        shown: Json = {"on": [self.connection, self.channel], "do": self.method}
        for name, usual in _DEFAULTS.items():
            value = getattr(self, name)
            if value != usual:
                shown[name] = value
        return shown

    @classmethod
    def from_json(cls, shown: Json) -> Operation:
        """The operation. Raises ValueError for what is none."""
        try:
            connection, channel = map(operator.index, shown["on"])
            method = shown["do"]
            known = {"on", "do", *_DEFAULTS}
            if not known.issuperset(shown):
                raise ValueError(f"operation {shown!r} has other fields than {sorted(known)}")
            rest = {name: shown[name] for name in _DEFAULTS if name in shown}
            for name in rest.keys() & {"arguments", "properties"}:
                rest[name] = _upgraded(rest[name])
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"no operation: {shown!r}: {error}") from None
        return cls(connection, channel, method, **rest)

    def __str__(self) -> str:
        parts = [f"{name}={value!r}" for name, value in self.arguments.items()]
        if self.properties:
            parts.append(f"properties={self.properties!r}")
        if self.body:
            parts.append(f"body={self.body!r}")
        if self.times != 1:
            parts.append(f"times={self.times}")
        more = " ..." if self.more else ""
        return f"{self.connection}.{self.channel} {self.method}({', '.join(parts)}){more}"


@dataclass(frozen=True, slots=True)
class Program:
    """Operations in their order, and which seed made them."""

    operations: Sequence[Operation]
    seed: int = 0

    def to_json(self) -> Json:
        """As JSON."""
        return {"seed": self.seed, "operations": [each.to_json() for each in self.operations]}

    @classmethod
    def from_json(cls, shown: Json) -> Program:
        """The program. Raises ValueError for what is none."""
        if not isinstance(shown, dict) or not isinstance(shown.get("operations"), list):
            raise ValueError("no program: it has no list of operations")
        operations = [Operation.from_json(each) for each in shown["operations"]]
        return cls(operations, shown.get("seed", 0))

    def without(self, left_out: set[int]) -> Program:
        """The program without some of its operations, by their index."""
        kept = [each for index, each in enumerate(self.operations) if index not in left_out]
        return Program(kept, self.seed)

    def one_by_one(self) -> Program:
        """The program with each message that is published several times as operations apart."""
        apart: list[Operation] = []
        for each in self.operations:
            if each.method == "basic.publish":
                apart += [replace(each, body=body, times=1) for body in each.bodies()]
            else:
                apart.append(each)
        return Program(apart, self.seed)

    def names(self, kind: str) -> list[str]:
        """The names of the queues (`kind` "queue") or exchanges that operations may create."""
        found = {
            str(each.arguments.get(kind, ""))
            for each in self.operations
            if each.method == f"{kind}.declare"
        }
        return sorted(name for name in found if name.startswith("~"))

    def uses_quorum(self) -> bool:
        """Whether there may be a quorum queue, which answers in its own time."""
        return any(
            each.arguments.get("arguments", {}).get("x-queue-type") == "quorum"
            for each in self.operations
        )


def _upgraded(fields: dict[str, Json]) -> dict[str, Json]:
    """Fields as they are saved today: a table was a list of names, each with a letter and value."""
    return {name: _table(each) if name in _TABLES else each for name, each in fields.items()}


def _table(saved: Json) -> Json:
    return {name: _value(*each) for name, each in saved} if isinstance(saved, list) else saved


def _value(letter: str, value: Json) -> Json:
    if letter in "ItdV":
        return value
    if letter == "A":
        return [_value(*each) for each in value]
    if letter == "F":
        return _table(value)
    if letter == "D":
        return {"$D": str(Decimal(value[1]).scaleb(-value[0]))}
    if letter == "x":
        return {"$x": bytes_to_json(bytes.fromhex(value))}
    if letter == "S":
        raw = value.encode("utf-8", "surrogateescape")
        return value if raw == value.encode("utf-8", "ignore") else {"$S": bytes_to_json(raw)}
    return {f"${letter}": value}


_MADE = re.compile(r"amq\.gen-[\w-]+|amq\.ctag-[\w-]+|amq\.rabbitmq\.reply-to\.[^\s'\"]+", re.ASCII)
_KINDS = {"amq.gen": "queue", "amq.ctag": "tag", "amq.rabbitmq.reply": "reply"}


class Symbols:
    """Translates between the names in a program and those of one run of it on one broker.

    `~` stands for the prefix of the run, `<user>` for the user, and `<queue-1>`, `<tag-1>` and
    `<reply-1>` for names that the server made up.
    """

    def __init__(self, prefix: str, user: str = "guest", vhost: str = "/") -> None:
        self.prefix = prefix
        self.user = user
        self.vhost = vhost
        self.made: dict[str, str] = {}
        """What the server made, by symbol."""
        self._symbols: dict[str, str] = {}
        self._counts = dict.fromkeys(_KINDS.values(), 0)

    def actual(self, value: Json) -> Json:
        """A value of a program, at any depth, with the names of this run.

        A symbol of something that the server has not made stays as it is.
        """
        return _map(value, self._actual_text)

    def symbolic(self, value: Json) -> Json:
        """A value that the server sent, at any depth, with symbols instead of names."""
        return _map(value, self._symbolic_text)

    def _actual_text(self, text: str) -> str:
        text = text.replace("~", self.prefix)
        if "<" not in text:
            return text
        for symbol, made in self.made.items():
            text = text.replace(symbol, made)
        return text.replace("<user>", self.user)

    def _symbolic_text(self, text: str) -> str:
        if text == self.user:
            return "<user>"
        text = text.replace(self.prefix, "~")
        text = text.replace(f"vhost '{self.vhost}'", "vhost '<vhost>'")
        text = text.replace(f"user '{self.user}'", "user '<user>'")
        text = text.replace(f"user was '{self.user}'", "user was '<user>'")
        return _MADE.sub(self._symbol, text) if "amq." in text else text

    def _symbol(self, match: re.Match[str]) -> str:
        made = match[0]
        symbol = self._symbols.get(made)
        if symbol is None:
            kind = next(kind for start, kind in _KINDS.items() if made.startswith(start))
            self._counts[kind] += 1
            symbol = self._symbols[made] = f"<{kind}-{self._counts[kind]}>"
            self.made[symbol] = made
        return symbol


def _map(value: Json, change: Callable[[str], str]) -> Json:
    if isinstance(value, str):
        return change(value)
    if isinstance(value, list | tuple):
        return [_map(each, change) for each in value]
    if isinstance(value, dict):
        return {key: _map(each, change) for key, each in value.items()}
    return value
