"""Writes the reports and the counts at the end of an exploration."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from ..formatting import pluralize
from .baseline import Baseline
from .findings import UNPROVEN, Finding, by_cause, format_report
from .result import Exploration

MAX_LISTED = 3
"""The items in a list of the summary, unless it is verbose."""


def to_record(result: Exploration, patterns: dict[str, bool]) -> dict[str, Any]:
    """Return the data for the summary, in types that pytest-xdist can send."""
    copied = (
        "explored",
        "reruns",
        "open_cases",
        "places",
        "proven",
        "blind_to",
        "obstacle",
        "detail",
        "notice",
        "seconds",
    )
    return {
        **{name: getattr(result, name) for name in (*copied, "reconnect_seconds")},
        "findings": list(map(asdict, result.findings)),
        "doubts": list(map(asdict, result.doubts)),
        "skipped": dict(result.skipped),
        "patterns": patterns,
    }


def findings_in(record: Mapping[str, Any]) -> list[Finding]:
    """Return the findings in a result of `to_record`."""
    return [Finding(**each) for each in record["findings"]]


@dataclass(slots=True)
class Summary:
    """The parts of the summary that pytest and `minibroker run` have in common."""

    records: Mapping[str, Mapping[str, Any]]
    """The result of `to_record` for each test."""
    line: Callable[..., object]
    """Writes a line. It accepts pytest's keyword arguments for colours."""
    is_verbose: bool
    is_full: bool
    """Whether the reports have all evidence, because a single case was selected."""

    def total(self, name: str) -> Any:
        """Return the sum of one field of all records."""
        return sum(each[name] for each in self.records.values())

    def write_findings(self, shows_problems: bool = True) -> str:
        """Write one report for each cause, and return the counts of the reports."""
        findings = [it for each in self.records.values() for it in findings_in(each)]
        failing = [each for each in findings if each.is_problem]
        problems = by_cause(each for each in failing if each.cause != UNPROVEN)
        doubts = by_cause(each for each in failing if each.cause == UNPROVEN)
        notes = by_cause(each for each in findings if each.is_note)
        accepted = by_cause(each for each in findings if each.is_accepted)
        max_tests = None if self.is_verbose else MAX_LISTED
        for number, group in enumerate(problems * shows_problems + doubts, 1):
            self.line(format_report(f"{number}.", group, max_tests, self.is_full) + "\n")
        for group in notes:
            self.line(format_report("Note:", group, max_tests, self.is_full) + "\n")
        if (problems or notes) and not self.is_full:
            self.line("For the full output, use the Rerun command of a report.")
        counts = [f"{pluralize(problems, 'problem') if problems else 'no problem'} found"]
        counts += [f"{len(accepted)} accepted"] * bool(accepted)
        counts += [pluralize(notes, "note")] * bool(notes)
        queues = {each.subject for each in findings if each.cause == UNPROVEN}
        blind = self._write_blind_tests()
        if queues or blind or not problems:
            counts += pluralize(len(queues), "unproven queue"), pluralize(blind, "blind test")
        return ", ".join(counts)

    def _write_blind_tests(self) -> int:
        queues = {test: ", ".join(each["blind_to"]) for test, each in self.records.items()}
        if blind := [f"{test} ({names})" for test, names in queues.items() if names]:
            self.line("blind tests, which also pass if the messages of a queue are discarded:")
            self.write_list(blind)
        return len(blind)

    def write_counts(self, results: str, where: str, why_nothing: str) -> None:
        """Write the numbers of explored and skipped points, with the reasons for the latter."""
        records = self.records.values()
        skipped = sum((Counter(each["skipped"]) for each in records), Counter[str]())
        if explored := self.total("explored"):
            reruns = pluralize(self.total("reruns"), "rerun")
            counts = f"{pluralize(explored, 'point')} explored{where} ({reruns})"
            self.line(f"{counts}, {skipped.total()} skipped: {results}", bold=True)
        else:
            self.line(f"nothing was explored{why_nothing}", red=True, bold=True)
        for reason, count in skipped.most_common():
            self.line(f"  {count} skipped: {reason}")

    def write_list(self, items: Sequence[str]) -> None:
        """Write the first items of a list, or all of them in a verbose summary."""
        shown = items if self.is_verbose else items[:MAX_LISTED]
        for item in shown:
            self.line(f"  {item}")
        if len(shown) < len(items):
            self.line(f"  ... and {len(items) - len(shown)} more; -v lists all")

    def write_warnings(self, checks_patterns: bool = True) -> None:
        """Name the patterns and cases that match nothing."""
        records = self.records.values()
        patterns = [
            pair for each in records for pair in each["patterns"].items() if checks_patterns
        ]
        matched = {pattern for pattern, has_matched in patterns if has_matched}
        for pattern in sorted({pattern for pattern, _ in patterns} - matched):
            self.line(f"warning: {pattern} matched nothing in any test", yellow=True)
        for notice in {each["notice"] for each in records if each["notice"] and each["explored"]}:
            self.line(f"{notice}, so that fault was explored in each queue", yellow=True)

    def write_baseline_changes(self, baseline: Baseline, update_option: str) -> None:
        """Say how to accept new findings, and list the entries that no test shows any more."""
        name = baseline.path.name
        findings = (it for each in self.records.values() for it in findings_in(each))
        if baseline.entries and any(each.is_problem for each in findings):
            self.line(f"to accept the findings that {name} lacks, run again with {update_option}")
        if fixed := baseline.fixed(self.records):
            self.line(f"fixed; remove from {name} with {update_option}:", green=True)
            for entry in fixed:
                self.line(f"  {entry}")
