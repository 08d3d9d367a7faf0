"""Triggers, which select the events at which a fault fires, and diagnostics for unused faults.

A test whose fault never fired proves less than it appears to.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import ClassVar

from ...common.advice import closest_match
from ...model.connection import Connection
from ...model.naming import describe_connection
from ...model.vhost import VHost
from ..matching import ANYTHING, matches
from .case import KINDS, Case, Kind

type Miss = tuple[tuple[str, tuple[str, ...]], ...]
"""The filters that an event failed, each with the event's actual values."""
MAX_MISSES = 1000
"""Maximum number of distinct misses that a trigger stores."""


def checked_kind(kind: str) -> Kind:
    """Return `kind` as a `Kind`. Raises ValueError if it is not a known kind of event."""
    for each in KINDS:
        if kind == each:
            return each
    raise ValueError(f"unknown kind of event {kind!r}; expected one of {', '.join(KINDS)}")


@dataclass(slots=True)
class Filters:
    """The criteria that an event must meet to count toward a trigger.

    Each can be a value, a predicate, or an object that compares equal, such as `unittest.mock.ANY`.
    """

    exchange: object = ANYTHING
    queue: object = ANYTHING
    """Must match at least one of the event's queues."""
    routing_key: object = ANYTHING
    connection: object = ANYTHING
    """The model's `Connection`, or its name: "connection 2" or the client-provided name."""
    vhost: object = ANYTHING
    """The name of the virtual host."""

    def misses(self, case: Case) -> Miss:
        """Return the filters that an event fails, each with the event's actual values."""
        connection, vhost = case.connection, case.connection.vhost.name
        missed: list[tuple[str, tuple[str, ...]]] = []
        if not matches(self.exchange, case.exchange):
            missed.append(("exchange", (case.exchange,)))
        if not matches(self.routing_key, case.routing_key):
            missed.append(("routing_key", (case.routing_key,)))
        if self.queue is not ANYTHING and not any(matches(self.queue, one) for one in case.queues):
            missed.append(("queue", case.queues))
        if not matches(self.vhost, vhost):
            missed.append(("vhost", (vhost,)))
        if not connection_matches(self.connection, connection):
            missed.append(("connection", (describe_connection(connection),)))
        return tuple(missed)

    def given(self) -> list[tuple[str, object]]:
        """Return the name and value of each filter that is set."""
        items = ((each.name, getattr(self, each.name)) for each in fields(self))
        return [(name, expected) for name, expected in items if expected is not ANYTHING]

    def __str__(self) -> str:
        return "".join(f", {name}={expected!r}" for name, expected in self.given())

    def check(self, kind: Kind) -> None:
        """Raise ValueError if a filter is set that does not apply to this kind of event."""
        for name in UNSUPPORTED_FILTERS.get(kind, ()):
            if getattr(self, name) is not ANYTHING:
                raise ValueError(f"the {name} filter does not apply to {kind} events")


UNSUPPORTED_FILTERS: dict[Kind, tuple[str, ...]] = {
    "declare": ("routing_key",),
    "requeue": ("exchange", "routing_key"),
    "connect": ("exchange", "routing_key", "queue"),
}
"""The filters that do not apply to each kind of event."""


def connection_matches(expected: object, connection: Connection) -> bool:
    """Return whether a connection matches a filter, by identity or by name."""
    if expected is ANYTHING or expected is connection:
        return True
    if isinstance(expected, Connection):
        return False
    name = connection.name
    number, _, client_name = name.partition(" (")
    return any(matches(expected, each) for each in (name, number, client_name.removesuffix(")")))


@dataclass(slots=True, eq=False)
class Trigger:
    """Counts matching events and decides at which of them a fault fires. Not thread-safe."""

    kind: Kind
    filters: Filters
    first: int = 1
    """The number of the first matching event at which to fire, counting from 1."""
    every: int = 0
    """The interval for firing again: 0 never repeats, and 1 fires at every later event."""
    remaining: int | None = None
    """The number of times left to fire, or `None` for no limit."""
    chance: float = 1.0
    generator: random.Random = field(default_factory=lambda: random.Random(0))
    seen: int = 0
    """The number of matching events so far."""
    missed: dict[Miss, None] = field(default_factory=dict)
    """The filter mismatches of other events, collected until the first match."""
    text: str = ""
    """The call that created the trigger, such as `after(publish=3)`."""
    is_explored: ClassVar[bool] = False
    """Whether the fault belongs to an exploration, so that the test cannot list or remove it."""

    @property
    def is_due(self) -> bool:
        """Whether the fault may fire at the next matching event."""
        return self.seen + 1 >= self.first

    def hits(self, case: Case) -> bool:
        """Count an event if it matches the filters, and return whether the fault fires."""
        if self.remaining == 0:
            return False
        miss = self.filters.misses(case)
        if miss:
            if not self.seen and len(self.missed) < MAX_MISSES:
                self.missed[miss] = None
            return False
        self.seen += 1
        past_first = self.seen - self.first
        if past_first < 0 or (past_first % self.every if self.every else past_first):
            return False
        if self.chance < 1 and self.generator.random() >= self.chance:
            return False
        if self.remaining is not None:
            self.remaining -= 1
        return True


MAX_EXAMPLES = 3
"""Maximum number of actual values that a report lists."""


@dataclass(slots=True)
class UnusedFault:
    """A fault that never fired."""

    text: str
    """A description of the fault and of the closest matching event."""
    line: tuple[str, int]
    """The file name and line number where the fault was created."""


def describe_unused(unused: Iterable[UnusedFault]) -> list[str]:
    """Format unused faults for a failure message, with a hint about `optional()`."""
    lines = [f"{each.line[0]}:{each.line[1]}: {each.text}" for each in unused]
    return [*lines, "if a fault does not have to fire, make it optional()"] if lines else []


def explain_unused(trigger: Trigger, vhosts: Mapping[str, VHost]) -> str:
    """Explain why a trigger never fired, naming the events that occurred instead."""
    if trigger.seen:
        return (
            f"it was set for {trigger.kind} number {trigger.first}, but only {trigger.seen} "
            "occurred"
        )
    if not trigger.missed:
        lines = [f"there was no {trigger.kind}"]
        for name, expected in trigger.filters.given():
            known = _existing_names(vhosts, name)
            if (
                isinstance(expected, str)
                and expected not in known
                and closest_match(expected, known)
            ):
                lines.append(_describe_mismatch(name, expected, known))
        return "; ".join(lines)
    fewest = min(map(len, trigger.missed))
    wrong: dict[str, dict[str, None]] = {}
    for miss in trigger.missed:
        if len(miss) == fewest:
            for name, actual in miss:
                wrong.setdefault(name, {}).update(dict.fromkeys(actual))
    expected = dict(trigger.filters.given())
    reasons = [
        _describe_mismatch(name, expected[name], list(actual)) for name, actual in wrong.items()
    ]
    return f"no {trigger.kind} matched " + ", or ".join(reasons)


def _describe_mismatch(name: str, expected: object, actual: list[str]) -> str:
    """Describe a filter's expected value together with the most similar actual values."""
    near = closest_match(expected, actual) if isinstance(expected, str) else None
    if near is not None:
        return f"{name} {expected!r} (did you mean {near!r}?)"
    few = ", ".join(map(repr, actual[:MAX_EXAMPLES])) + (
        ", ..." if len(actual) > MAX_EXAMPLES else ""
    )
    return f"{name} {expected!r}" + (f" (seen: {few})" if few else "")


def _existing_names(vhosts: Mapping[str, VHost], filter_name: str) -> list[str]:
    """Return the names of all existing virtual hosts, queues or exchanges, for a filter."""
    if filter_name == "vhost":
        return list(vhosts)
    if filter_name in {"queue", "exchange"}:
        return [name for vhost in vhosts.values() for name in getattr(vhost, f"{filter_name}s")]
    return []
