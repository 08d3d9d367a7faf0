"""Side-by-side measurement: contenders take turns, and each round is compared separately.

On a shared machine, or one whose speed varies, two consecutive measurements are not comparable;
here they differ by a factor of two. Each round therefore has one turn of every contender, and the
ratio is computed within the round. The report shows the median and quartiles of these ratios.
"""

from __future__ import annotations

import gc
import time
from dataclasses import dataclass, field
from statistics import median, quantiles
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

__all__ = ["Contender", "Race", "Result", "Spread", "Target", "at_least", "at_most", "table"]


def _nothing() -> None:
    pass


@dataclass(frozen=True, slots=True)
class Spread:
    """The median and the lower and upper quartiles of a sample."""

    low: float
    median: float
    high: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Spread:
        """Compute the spread of the values. Raises `ValueError` if there are none."""
        if not values:
            raise ValueError("no values")
        if len(values) == 1:
            return cls(values[0], values[0], values[0])
        low, _, high = quantiles(values, n=4, method="inclusive")
        return cls(low, median(values), high)


@dataclass(frozen=True, slots=True)
class Target:
    """A lower or upper bound that a result should meet."""

    kind: Literal["at least", "at most"]
    limit: float

    def met(self, value: float) -> bool:
        """Return whether a value meets the target."""
        return value >= self.limit if self.kind == "at least" else value <= self.limit

    def __str__(self) -> str:
        return f"{self.kind} {self.limit:g}"


def at_least(limit: float) -> Target:
    """Return a lower bound, usually for the speedup over the peer."""
    return Target("at least", limit)


def at_most(limit: float) -> Target:
    """Return an upper bound, for the cost relative to the peer or for an absolute value."""
    return Target("at most", limit)


@dataclass(slots=True)
class Contender:
    """One participant in a race. `run` is timed and performs `units` units of work."""

    name: str
    run: Callable[[], object]
    units: int
    prepare: Callable[[], object] = _nothing
    """An untimed setup function that is called before each turn."""
    seconds: list[float] = field(default_factory=list)
    """The seconds per unit of each turn."""

    def get_ready(self) -> None:
        """Run the setup and collect garbage, so that earlier turns do not slow down this one."""
        self.prepare()
        gc.collect()

    def turn(self, clock: Callable[[], float] = time.perf_counter) -> None:
        """Run the work once and record the time per unit."""
        start = clock()
        self.run()
        self.seconds.append((clock() - start) / self.units)

    def warm_up(self) -> None:
        """Run the work once without recording its time."""
        self.prepare()
        self.run()


@dataclass(slots=True)
class Result:
    """One row of the results table: a measured value and its target."""

    case: str
    value: Spread
    target: Target | None = None
    peer: str = ""
    """The name of the peer; empty if the value is not a ratio."""
    ours: float | None = None
    """Our median seconds per unit over all rounds. `theirs` is the peer's."""
    theirs: float | None = None

    @property
    def verdict(self) -> str:
        """`met` or `missed`, or an empty string if there is no target."""
        if self.target is None:
            return ""
        return "met" if self.target.met(self.value.median) else "missed"


class Race:
    """A comparison of our contender with one or more peers, in rounds.

    The caller invokes `get_ready` before each of our turns and `finish` after the last one. The
    peers run before us in one round and after us in the next. With A for ours, the order is BA AB
    BA AB.
    """

    def __init__(self, case: str, ours: Contender, *peers: tuple[Contender, Target | None]) -> None:
        self.case = case
        self.ours = ours
        self.peers = peers

    def warm_up(self) -> None:
        """Run every contender once without recording its time."""
        for contender in (*(peer for peer, _ in self.peers), self.ours):
            contender.warm_up()

    def get_ready(self) -> None:
        """Run the peers' turns that are due before our next turn, then prepare for ours."""
        done = len(self.ours.seconds)
        self._run_peers(done if done % 2 else done + 1)
        self.ours.get_ready()

    def finish(self) -> list[Result]:
        """Run the peers' remaining turns, and return one result per peer."""
        self._run_peers(len(self.ours.seconds))
        return [self._finding(peer, target) for peer, target in self.peers]

    def _run_peers(self, turns: int) -> None:
        for peer, _ in self.peers:
            while len(peer.seconds) < turns:
                peer.get_ready()
                peer.turn()

    def _finding(self, peer: Contender, target: Target | None) -> Result:
        ours, theirs = self.ours.seconds, peer.seconds
        is_cost = target is not None and target.kind == "at most"
        ratios = _ratios(ours, theirs) if is_cost else _ratios(theirs, ours)
        return Result(self.case, Spread.of(ratios), target, peer.name, median(ours), median(theirs))


def _ratios(above: Iterable[float], below: Iterable[float]) -> list[float]:
    """Return the ratio for each round, so that only times from the same round are compared."""
    return [one / other for one, other in zip(above, below, strict=True)]


HEADINGS = ("case", "ours us", "peer us", "against", "value", "quartiles", "target", "verdict")


def table(findings: Iterable[Result]) -> list[str]:
    """Format the results as the lines of a table."""
    rows = [HEADINGS, *(_row(finding) for finding in findings)]
    widths = [max(len(cell) for cell in column) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    return [lines[0], "  ".join("-" * width for width in widths), *lines[1:]]


def _row(finding: Result) -> tuple[str, ...]:
    value = finding.value
    return (
        finding.case,
        _microseconds(finding.ours),
        _microseconds(finding.theirs),
        finding.peer,
        f"{value.median:.3g}" if value.median < 100 else f"{value.median:.0f}",
        "" if value.low == value.high else f"{value.low:.3g} to {value.high:.3g}",
        "" if finding.target is None else str(finding.target),
        finding.verdict,
    )


def _microseconds(seconds: float | None) -> str:
    return "" if seconds is None else f"{seconds * 1e6:.2f}"
