"""Programs: sequences of client operations on a broker, as plain data.

An operation is an AMQP method, given by name and fields, on one channel of one connection. Four
operations are special: `connection.drop` closes the socket, `pause` waits, and `connection.close`
and `channel.close` are closes that the client initiates.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from ...wire.as_json import Json

_DEFAULTS = {"arguments": {}, "properties": {}, "body": "", "times": 1, "more": False, "raw": False}
_TABLES = {"arguments", "headers"}


@dataclass(frozen=True, slots=True)
class Operation:
    """One step performed by one client."""

    connection: int
    channel: int
    method: str
    arguments: dict[str, Json] = field(default_factory=dict)
    """The method's fields that differ from their defaults. Tables use the `wire.as_json` format.

    A delivery tag is a number, or `["newest", n]` or `["oldest", n]` among the unsettled
    deliveries.
    """
    properties: dict[str, Json] = field(default_factory=dict)
    body: str = ""
    times: int = 1
    """How many times to publish (with numbered bodies), or the milliseconds of a `pause`."""
    more: bool = False
    """Whether the next operation follows immediately, without observing this one's effects."""
    raw: bool = False
    """Whether to send the method without opening its channel first."""

    def bodies(self) -> list[str]:
        """Return the bodies of the messages that this operation publishes."""
        if self.times == 1:
            return [self.body]
        return [f"{self.body}{number + 1}" for number in range(self.times)]

    def to_json(self) -> Json:
        """Convert the operation to JSON, omitting default values."""
        data: Json = {"on": [self.connection, self.channel], "do": self.method}
        for name, default in _DEFAULTS.items():
            value = getattr(self, name)
            if value != default:
                data[name] = value
        return data

    @classmethod
    def from_json(cls, data: Json) -> Operation:
        """Parse an operation from JSON. Raises `ValueError` if it is invalid."""
        try:
            connection, channel = map(operator.index, data["on"])
            method = data["do"]
            known = {"on", "do", *_DEFAULTS}
            if not known.issuperset(data):
                raise ValueError(
                    f"operation {data!r} has unknown fields; valid fields: {sorted(known)}"
                )
            rest = {name: data[name] for name in _DEFAULTS if name in data}
            fields = {**data.get("arguments", {}), **data.get("properties", {})}
            for name in _TABLES & fields.keys():
                if not isinstance(fields[name], dict):
                    raise ValueError(f"invalid operation {data!r}: {name} must be an object")
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"invalid operation {data!r}: {error}") from None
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
    """A sequence of operations, and the seed that generated it."""

    operations: Sequence[Operation]
    seed: int = 0

    def to_json(self) -> Json:
        """Convert the program to JSON."""
        return {"seed": self.seed, "operations": [each.to_json() for each in self.operations]}

    @classmethod
    def from_json(cls, data: Json) -> Program:
        """Parse a program from JSON. Raises `ValueError` if it is invalid."""
        if not isinstance(data, dict) or not isinstance(data.get("operations"), list):
            raise ValueError("invalid program: expected an object with a list of operations")
        operations = [Operation.from_json(each) for each in data["operations"]]
        return cls(operations, data.get("seed", 0))

    def without(self, indexes: set[int]) -> Program:
        """Return a copy without the operations at the given indexes."""
        kept = [each for index, each in enumerate(self.operations) if index not in indexes]
        return Program(kept, self.seed)

    def split_publishes(self) -> Program:
        """Return a copy in which each repeated publish is split into separate operations."""
        operations: list[Operation] = []
        for each in self.operations:
            if each.method == "basic.publish":
                operations += [replace(each, body=body, times=1) for body in each.bodies()]
            else:
                operations.append(each)
        return Program(operations, self.seed)

    def names(self, kind: str) -> list[str]:
        """Return the names that the program may declare; `kind` is "queue" or "exchange"."""
        found = {
            str(each.arguments.get(kind, ""))
            for each in self.operations
            if each.method == f"{kind}.declare"
        }
        return sorted(name for name in found if name.startswith("~"))

    def uses_quorum(self) -> bool:
        """Return whether the program may declare a quorum queue, which responds asynchronously."""
        return any(
            each.arguments.get("arguments", {}).get("x-queue-type") == "quorum"
            for each in self.operations
        )


_SERVER_GENERATED = re.compile(
    r"amq\.gen-[\w-]+|amq\.ctag-[\w-]+|amq\.rabbitmq\.reply-to\.[^\s'\"]+", re.ASCII
)
_KINDS = {"amq.gen": "queue", "amq.ctag": "tag", "amq.rabbitmq.reply": "reply"}


class Symbols:
    """A translation between the names in a program and the real names of one run on one broker.

    `~` is the placeholder for the run's prefix and `<user>` for the user name. `<queue-1>`,
    `<tag-1>` and `<reply-1>` are placeholders for server-generated names.
    """

    def __init__(self, prefix: str, user: str = "guest", vhost: str = "/") -> None:
        self.prefix = prefix
        self.user = user
        self.vhost = vhost
        self.generated: dict[str, str] = {}
        """The server-generated names, by symbol."""
        self._symbols: dict[str, str] = {}
        self._counts = dict.fromkeys(_KINDS.values(), 0)

    def actual(self, value: Json) -> Json:
        """Replace symbols with this run's real names throughout a value.

        A symbol for a name that the server has not generated yet is left unchanged.
        """
        return _map(value, self._actual_text)

    def symbolic(self, value: Json) -> Json:
        """Replace real names with symbols throughout a value that the server sent."""
        return _map(value, self._symbolic_text)

    def _actual_text(self, text: str) -> str:
        text = text.replace("~", self.prefix)
        if "<" not in text:
            return text
        for symbol, name in self.generated.items():
            text = text.replace(symbol, name)
        return text.replace("<user>", self.user)

    def _symbolic_text(self, text: str) -> str:
        if text == self.user:
            return "<user>"
        text = text.replace(self.prefix, "~")
        text = text.replace(f"vhost '{self.vhost}'", "vhost '<vhost>'")
        text = text.replace(f"user '{self.user}'", "user '<user>'")
        text = text.replace(f"user was '{self.user}'", "user was '<user>'")
        return _SERVER_GENERATED.sub(self._symbol, text) if "amq." in text else text

    def _symbol(self, match: re.Match[str]) -> str:
        name = match[0]
        symbol = self._symbols.get(name)
        if symbol is None:
            kind = next(kind for start, kind in _KINDS.items() if name.startswith(start))
            self._counts[kind] += 1
            symbol = self._symbols[name] = f"<{kind}-{self._counts[kind]}>"
            self.generated[symbol] = name
        return symbol


def _map(value: Json, change: Callable[[str], str]) -> Json:
    if isinstance(value, str):
        return change(value)
    if isinstance(value, list | tuple):
        return [_map(each, change) for each in value]
    if isinstance(value, dict):
        return {key: _map(each, change) for key, each in value.items()}
    return value
