"""When a fault happens: at what, of whom, and at which time of many; and why one never did.

A test whose fault never happened proves less than it seems to.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import TypeAlias

from ...common.advice import nearest
from ...model.connection import Connection
from ...model.naming import name_of_connection
from ...model.vhost import VHost
from ..matching import ANYTHING, matches
from .case import KINDS, Case, Kind

Miss: TypeAlias = tuple[tuple[str, tuple[str, ...]], ...]
"""Names of filters, each with what a thing has that they do not accept."""
MOST = 1000
"""How many different misses a trigger remembers."""


def checked_kind(kind: str) -> Kind:
    """A kind of thing that faults can be at. Raises ValueError for what is none."""
    for each in KINDS:
        if kind == each:
            return each
    raise ValueError(f"{kind!r} is nothing that a fault can be at: {', '.join(KINDS)}")


@dataclass(slots=True)
class Filters:
    """Which things count. Each may be a value, a function that is asked, or anything that compares
    equal, such as `unittest.mock.ANY`.
    """

    exchange: object = ANYTHING
    queue: object = ANYTHING
    """One of the queues that it is about."""
    routing_key: object = ANYTHING
    connection: object = ANYTHING
    """The model's `Connection`, or its name: "connection 2", or how its client calls itself."""
    vhost: object = ANYTHING
    """The name of its virtual host."""

    def misses(self, case: Case) -> Miss:
        """By which filters a thing does not count, each with what it has instead."""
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
        if not is_of(self.connection, connection):
            missed.append(("connection", (name_of_connection(connection),)))
        return tuple(missed)

    def given(self) -> list[tuple[str, object]]:
        """Those that there are, by their names."""
        all_of_them = ((each.name, getattr(self, each.name)) for each in fields(self))
        return [(name, wanted) for name, wanted in all_of_them if wanted is not ANYTHING]

    def __str__(self) -> str:
        return "".join(f", {name}={wanted!r}" for name, wanted in self.given())

    def check(self, kind: Kind) -> None:
        """Raise ValueError for a filter by what such a thing does not have."""
        for name in LACKS.get(kind, ()):
            if getattr(self, name) is not ANYTHING:
                raise ValueError(f"a {kind} has no {name}, so it cannot be told by it")


LACKS: dict[Kind, tuple[str, ...]] = {
    "declare": ("routing_key",),
    "requeue": ("exchange", "routing_key"),
    "connect": ("exchange", "routing_key", "queue"),
}
"""The filters by which a kind cannot be told."""


def is_of(wanted: object, connection: Connection) -> bool:
    """Whether a connection is the one that is wanted."""
    if wanted is ANYTHING or wanted is connection:
        return True
    if isinstance(wanted, Connection):
        return False
    name = connection.name
    number, _, said = name.partition(" (")
    return any(matches(wanted, each) for each in (name, number, said.removesuffix(")")))


@dataclass(slots=True, eq=False)
class Trigger:
    """Counts what it is asked about, and says which of it is hit. Not thread-safe."""

    kind: Kind
    filters: Filters
    first: int = 1
    """Which of them is the first that is hit."""
    every: int = 0
    """Every how many there is another one; 0 for never, 1 for all."""
    left: int | None = None
    """How many are to be hit; None: no end."""
    chance: float = 1.0
    generator: random.Random = field(default_factory=lambda: random.Random(0))
    seen: int = 0
    """How many were as the filters say."""
    missed: dict[Miss, None] = field(default_factory=dict)
    """In what others were different, as long as none was so."""
    text: str = ""
    """As it was asked for, such as `after(publish=3)`."""

    def hits(self, case: Case) -> bool:
        """Whether this one is hit; it is counted if it is one of those that count."""
        if self.left == 0:
            return False
        miss = self.filters.misses(case)
        if miss:
            if not self.seen and len(self.missed) < MOST:
                self.missed[miss] = None
            return False
        self.seen += 1
        behind = self.seen - self.first
        if behind < 0 or (behind % self.every if self.every else behind):
            return False
        if self.chance < 1 and self.generator.random() >= self.chance:
            return False
        if self.left is not None:
            self.left -= 1
        return True


FEW = 3
"""How many things are named that were there instead."""


@dataclass(slots=True)
class UnusedFault:
    """A fault that never happened."""

    text: str
    """Which one, and what came nearest."""
    line: tuple[str, int]
    """File and line that asked for it."""


def describe_unused(unused: Iterable[UnusedFault]) -> str:
    """All of them in a text, with what to do where it is meant to be so."""
    lines = [f"{each.line[0]}:{each.line[1]}: {each.text}" for each in unused]
    return "\n".join([*lines, "what need not happen: .optional()"] if lines else [])


def why_unused(trigger: Trigger, vhosts: Mapping[str, VHost]) -> str:
    """Why a trigger was not hit: what came instead."""
    if trigger.seen:
        return f"it was to be at number {trigger.first}, and only {trigger.seen} came"
    if not trigger.missed:
        lines = [f"there was no {trigger.kind}"]
        for name, wanted in trigger.filters.given():
            known = _names(vhosts, name)
            if isinstance(wanted, str) and wanted not in known and nearest(wanted, known):
                lines.append(_instead(name, wanted, known))
        return "; ".join(lines)
    fewest = min(map(len, trigger.missed))
    wrong: dict[str, dict[str, None]] = {}
    for miss in trigger.missed:
        if len(miss) == fewest:
            for name, there in miss:
                wrong.setdefault(name, {}).update(dict.fromkeys(there))
    wanted = dict(trigger.filters.given())
    reasons = [_instead(name, wanted[name], list(there)) for name, there in wrong.items()]
    return f"no {trigger.kind} was of " + ", nor of ".join(reasons)


def _instead(name: str, wanted: object, there: list[str]) -> str:
    """What was wanted, and which of the names that are there is most like it."""
    near = nearest(wanted, there) if isinstance(wanted, str) else None
    if near is not None:
        return f"{name} {wanted!r}: there is {near!r}"
    few = ", ".join(map(repr, there[:FEW])) + (", ..." if len(there) > FEW else "")
    return f"{name} {wanted!r}" + (f": there was {few}" if few else "")


def _names(vhosts: Mapping[str, VHost], what: str) -> list[str]:
    """The names that there are of what a filter is about."""
    if what == "vhost":
        return list(vhosts)
    if what in {"queue", "exchange"}:
        return [name for vhost in vhosts.values() for name in getattr(vhost, f"{what}s")]
    return []
