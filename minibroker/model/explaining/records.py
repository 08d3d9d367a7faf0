"""What an explanation is made of, and how it reads.

The hops are in the order of the router, breadth first; the text is the same as a tree.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields, is_dataclass
from typing import Any

from ..naming import exchange_name, queue_names

MOST = 50
"""How many bindings that did not match are shown of one exchange; `as_dict` has them all."""


class Record:
    """A part of an explanation."""

    __slots__ = ()

    def as_dict(self) -> dict[str, object]:
        """Its fields, but for where the walk goes on."""
        return _fields(self)


@dataclass(slots=True)
class BindingReport(Record):
    """One binding, and what it says to the message."""

    destination: str
    kind: str
    """`queue`, `exchange`, or `reply` for a direct reply-to address."""
    routing_key: str
    """The binding key."""
    arguments: dict[str, object]
    matched: bool
    because: str
    hop: Hop | None = field(default=None, repr=False)
    """Where the walk goes on, if it came to that exchange by this binding first."""

    def __str__(self) -> str:
        sign = "+" if self.matched else "-"
        kind = "reply address" if self.kind == "reply" else self.kind
        by = f" by {self.routing_key!r}" if self.routing_key else ""
        asked = f" with {self.arguments!r}" if self.arguments else ""
        return f"{sign} {kind} {self.destination!r}{by}{asked}: {self.because}"


@dataclass(slots=True)
class Alternate(Record):
    """The alternate exchange of an exchange, taken or not."""

    exchange: str
    taken: bool
    because: str
    hop: Hop | None = field(default=None, repr=False)
    """Where the walk goes on, if it came to that exchange by this way first."""

    def __str__(self) -> str:
        sign, what = ("+", "is taken") if self.taken else ("-", "is not taken")
        return f"{sign} alternate exchange {self.exchange!r} {what}: {self.because}"


@dataclass(slots=True)
class Hop(Record):
    """One exchange that the message comes to."""

    exchange: str
    type: str
    came: str
    """By what it came here, in words."""
    bindings: list[BindingReport] = field(default_factory=list)
    """In the order in which they were bound. Of the default exchange only those that matched."""
    alternate: Alternate | None = None
    notes: list[str] = field(default_factory=list)
    held_for: int | None = None
    """Milliseconds that the exchange holds the message; then `later` has the bindings."""
    later: list[Hop] = field(default_factory=list)
    """The walk that begins here when the time is over, as things are now."""

    def __str__(self) -> str:
        return f"{exchange_name(self.exchange)} ({self.type}), {self.came}"


@dataclass(slots=True)
class HoldReport(Record):
    """An exchange that would hold the message, and for how many milliseconds."""

    exchange: str
    milliseconds: int


@dataclass(slots=True)
class QueueReport(Record):
    """A queue that the message would come to."""

    name: str
    kind: str
    """`classic`, `quorum` or `stream`."""
    takes: bool
    """Whether the message would stay there, or go to a consumer, rather than be lost at once."""
    notes: list[str]
    """What would happen to it there, or to others; empty when it just waits for a consumer."""


@dataclass(slots=True)
class Explanation(Record):
    """Where a message would go, and why. `str` of it is for reading, `as_dict` for JSON."""

    exchange: str
    routing_key: str
    headers: dict[str, object]
    keys: list[str]
    """The routing key and those of the headers CC and BCC, each with what it is."""
    refused: str | None = None
    """Why the publish would be refused, with the reply code; the channel would be closed."""
    notes: list[str] = field(default_factory=list)
    """What was probably meant."""
    hops: list[Hop] = field(default_factory=list)
    """The exchanges in the order of the router, each once."""
    reports: list[QueueReport] = field(default_factory=list)
    """The queues in the order of the router, each once."""
    replies: tuple[str, ...] = ()
    """Direct reply-to addresses that get it at once, and do not count as queues."""
    held: list[HoldReport] = field(default_factory=list)
    """The exchanges that would hold it for later."""
    later: tuple[str, ...] = ()
    """The queues it would come to when those let it go, as things are now, each once."""

    @property
    def queues(self) -> tuple[str, ...]:
        """The names of the queues it would come to now, in the order of the router, each once."""
        return tuple(report.name for report in self.reports)

    @property
    def unroutable(self) -> bool:
        """Whether it would come back if it were mandatory: no queue, and nobody holds it."""
        return self.refused is None and not self.reports and not self.held

    def as_dict(self) -> dict[str, object]:
        """All of it, in values that JSON has where those of headers and arguments are such."""
        found = _fields(self)
        found["queues"] = found.pop("reports")
        return {**found, "unroutable": self.unroutable}

    def __str__(self) -> str:
        headers = f", headers {self.headers!r}" if self.headers else ""
        lines = [
            f"a message to {exchange_name(self.exchange)} with {', '.join(self.keys)}{headers}"
        ]
        if self.refused is not None:
            lines.append(f"  is refused: {self.refused}; the channel would be closed")
        if self.hops:
            lines += _tree(self.hops[0], 1)
        lines += [f"  note: {note}" for note in self.notes]
        if self.refused is None:
            lines += self._outcome()
        return "\n".join(lines)

    def _outcome(self) -> list[str]:
        lines = [
            f"  held by {exchange_name(h.exchange)} for {h.milliseconds} ms" for h in self.held
        ]
        if self.held:
            lines.append(f"  later to {queue_names(self.later) or 'no queue'}")
        lines += [f"  at once to reply address {name!r}" for name in self.replies]
        if self.unroutable:
            lines.append("  goes to no queue: unroutable, returned if it is mandatory")
        if self.reports:
            lines.append(f"  goes to {queue_names(self.queues)}")
        for report in self.reports:
            lines += [f"    queue {report.name!r} {note}" for note in report.notes]
        return lines


def _fields(record: Any) -> dict[str, Any]:
    """The fields of a record, but for where the walk goes on."""
    return {
        each.name: _plain(getattr(record, each.name))
        for each in fields(record)
        if each.name != "hop"
    }


def _plain(value: object) -> object:
    if isinstance(value, list | tuple):
        return [_plain(each) for each in value]
    return _fields(value) if is_dataclass(value) else value


def _tree(root: Hop, depth: int) -> list[str]:
    # On a stack of its own: a chain of a thousand exchanges is no chain of calls.
    lines: list[str] = []
    waiting: list[tuple[int, str | Hop]] = [(depth, root)]
    while waiting:
        level, item = waiting.pop()
        if isinstance(item, Hop):
            waiting.extend(reversed(_inside(item, level)))
        else:
            lines.append("  " * level + item)
    return lines


def _inside(hop: Hop, level: int) -> list[tuple[int, str | Hop]]:
    """The lines of a hop, and the hops that belong between them."""
    inside: list[tuple[int, str | Hop]] = [(level, str(hop))]
    misses = 0
    for binding in hop.bindings:
        misses += not binding.matched
        if binding.matched or misses <= MOST:
            inside.append((level + 1, str(binding)))
        if binding.hop is not None:
            inside.append((level + 2, binding.hop))
    if misses > MOST:
        inside.append((level + 1, f"- {misses - MOST} more bindings do not match"))
    if hop.alternate is not None:
        inside.append((level + 1, str(hop.alternate)))
        if hop.alternate.hop is not None:
            inside.append((level + 2, hop.alternate.hop))
    inside += [(level + 1, f"note: {note}") for note in hop.notes]
    if hop.held_for is not None:
        inside.append((level + 1, f"held for {hop.held_for} ms, and then:"))
        inside += [(level + 2, later) for later in hop.later[:1]]
    return inside
