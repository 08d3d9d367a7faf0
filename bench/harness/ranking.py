"""A table that compares each case with its fastest peer, from the worst case to the best."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from math import inf
from statistics import median

from .race import Result, aligned

__all__ = ["Standing", "Times", "ranking"]

HEADINGS = ("CPU", "wall", "case", "ours us", "peer us", "fastest peer", "other peers (CPU)")


@dataclass(frozen=True, slots=True)
class Times:
    """A contender's CPU and wall-clock seconds per unit in each round."""

    name: str
    is_async: bool
    cpu: list[float]
    wall: list[float]


@dataclass(frozen=True, slots=True)
class Standing:
    """A case's speedups. Each clock has its own fastest peer."""

    case: str
    cpu_seconds: float
    by_cpu: list[Result]
    """One result per peer, starting with the fastest."""
    wall: float

    @classmethod
    def of(cls, case: str, ours: Times, peers: Sequence[Times]) -> Standing:
        """Compare with the peers of our kind, blocking or asyncio, or else with all peers."""
        peers = [peer for peer in peers if peer.is_async == ours.is_async] or peers
        by_cpu = [Result.of_times(case, peer.name, ours.cpu, peer.cpu) for peer in peers]
        by_cpu.sort(key=lambda result: result.value.median)
        walls = (Result.of_times(case, "", ours.wall, peer.wall).value.median for peer in peers)
        return cls(case, median(ours.cpu), by_cpu, min(walls, default=inf))

    @property
    def worst(self) -> float:
        """The lower of the two speedups, or infinity without a peer."""
        return min([self.wall, *(result.value.median for result in self.by_cpu)])

    def cells(self) -> tuple[str, ...]:
        """Return the row of the table."""
        case = (self.case, f"{self.cpu_seconds * 1e6:.0f}")
        if not self.by_cpu:
            return ("", "", *case, "", "none", "")
        best, *others = self.by_cpu
        return (
            f"{best.value.median:.2f}",
            f"{self.wall:.2f}",
            *case,
            f"{best.theirs * 1e6:.0f}",
            best.peer,
            ", ".join(f"{other.peer} {other.value.median:.2f}" for other in others),
        )


def ranking(standings: Iterable[Standing]) -> list[str]:
    """Format the standings as the lines of a table."""
    ordered = sorted(standings, key=lambda standing: standing.worst)
    return aligned([HEADINGS, *(standing.cells() for standing in ordered)])
