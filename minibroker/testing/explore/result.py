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
    open_cases: list[str] = field(default_factory=list)
    """The cases that are not known to pass, without those between the ends of similar points."""
    broken_by: str = ""
    """The case after which the test fails even without a fault, if there is one."""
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

    def add(self, finding: Finding) -> bool:
        """Add a finding, or only its case if its cause is known. Return whether it is new."""
        for known in self.findings:
            if (known.cause, known.subject) == (finding.cause, finding.subject):
                known.other_cases.append(finding.case)
                return False
        self.findings.append(finding)
        return True

    @property
    def has_problem(self) -> bool:
        """Whether a finding fails the test."""
        return any(each.is_problem for each in self.findings)
