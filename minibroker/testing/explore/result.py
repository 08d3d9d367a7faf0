"""The result of exploring one test."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from .evidence import Run
from .findings import Finding


@dataclass(slots=True)
class Exploration:
    """The counts, findings and open questions of one test."""

    explored: int = 0
    reruns: int = 0
    skipped: Counter[str] = field(default_factory=Counter)
    """The number of points that were skipped, by reason."""
    undecided: list[tuple[str, str]] = field(default_factory=list)
    """The skipped cases at which the test failed, each with the reason why that proves nothing."""
    open_cases: list[str] = field(default_factory=list)
    """The cases that are not known to pass, without those between the ends of similar points."""
    unfinished: int = 0
    """The explored points at which the test passed before a message was handled again."""
    places: list[str] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    proven: list[str] = field(default_factory=list)
    """The `proof_key` of each case that the test has decided."""
    doubts: list[Finding] = field(default_factory=list)
    """The findings that count unless another test decides their cases."""
    blind_to: list[str] = field(default_factory=list)
    """The queues whose messages the test does not need in order to pass."""
    failed_runs: list[Run] = field(default_factory=list)
    """The runs that have shown the findings."""
    obstacle: str = ""
    """The reason why the test was not explored, if it was not."""
    detail: str = ""
    """The failure behind `obstacle`, if any."""
    notice: str = ""
    """A remark about the requested case."""
    seconds: float = 0.0
    reconnect_seconds: float = 0.0
    """The part of `seconds` that was spent waiting for consumers which did return."""

    @property
    def has_problem(self) -> bool:
        """Whether a finding fails the test."""
        return any(each.is_problem for each in self.findings)
