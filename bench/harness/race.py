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
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

__all__ = ["Contender", "Race", "Result", "Spread", "aligned", "table"]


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
    """One row of the results table: a ratio against a peer, or an absolute figure."""

    case: str
    value: Spread
    peer: str = ""
    """The name of the peer; empty if the value is not a ratio."""
    ours: float | None = None
    """Our median seconds per unit over all rounds. `theirs` is the peer's."""
    theirs: float | None = None
    cost: bool = False
    """Whether the ratio is ours divided by the peer's, so that lower is better."""

    @property
    def kind(self) -> str:
        """The meaning of the value, as the table prints it."""
        if not self.peer:
            return "absolute"
        return "relative cost" if self.cost else "speedup"

    @classmethod
    def of_times(
        cls,
        case: str,
        peer: str,
        ours: Sequence[float],
        theirs: Sequence[float],
        *,
        cost: bool = False,
    ) -> Result:
        """Compare two series of times in seconds, round by round."""
        ratios = _ratios(ours, theirs) if cost else _ratios(theirs, ours)
        return cls(case, Spread.of(ratios), peer, median(ours), median(theirs), cost)


class Race:
    """A comparison of our contender with one or more peers, in rounds.

    The caller invokes `get_ready` before each of our turns and `finish` after the last one. The
    peers run before us in one round and after us in the next. With A for ours, the order is BA AB
    BA AB.
    """

    def __init__(self, case: str, ours: Contender, *peers: Contender, cost: bool = False) -> None:
        """Set up a race that reports speedups, or with `cost`, our time divided by the peer's."""
        self.case = case
        self.ours = ours
        self.peers = peers
        self.cost = cost

    def warm_up(self) -> None:
        """Run every contender once without recording its time."""
        for contender in (*self.peers, self.ours):
            contender.warm_up()

    def get_ready(self) -> None:
        """Run the peers' turns that are due before our next turn, then prepare for ours."""
        done = len(self.ours.seconds)
        self._run_peers(done if done % 2 else done + 1)
        self.ours.get_ready()

    def finish(self) -> list[Result]:
        """Run the peers' remaining turns, and return one result per peer."""
        self._run_peers(len(self.ours.seconds))
        return [
            Result.of_times(self.case, peer.name, self.ours.seconds, peer.seconds, cost=self.cost)
            for peer in self.peers
        ]

    def _run_peers(self, turns: int) -> None:
        for peer in self.peers:
            while len(peer.seconds) < turns:
                peer.get_ready()
                peer.turn()


def _ratios(above: Iterable[float], below: Iterable[float]) -> list[float]:
    """Return the ratio for each round, so that only times from the same round are compared."""
    return [one / other for one, other in zip(above, below, strict=True)]


HEADINGS = ("case", "ours us", "peer us", "against", "value", "quartiles", "kind")


def table(findings: Iterable[Result]) -> list[str]:
    """Format the results as the lines of a table."""
    return aligned([HEADINGS, *(_row(finding) for finding in findings)])


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Format the headings and the rows after them as the lines of a table."""
    widths = [max(len(cell) for cell in column) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows]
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
        finding.kind,
    )


def _microseconds(seconds: float | None) -> str:
    return "" if seconds is None else f"{seconds * 1e6:.2f}"
