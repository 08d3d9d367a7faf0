"""A finding as plain data, and the grouping of all tests' findings by their cause."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from textwrap import indent, wrap

from ...model.naming import describe_exchange, describe_queues
from ..formatting import pluralize
from .details import Details, clip
from .evidence import Cause, Run, name_of
from .places import GENERATED, SERVER_NAMED
from .trial import Trial

GENERATED_NAME = "generated queue name in"
UNPROVEN = "unproven"
"""The cause that is in the tests, and not in the application."""
COMMAND = "$ "
"""The start of the name of a test that is a whole command, and not one of pytest."""
WIDTH = 100
EVIDENCE_LINES = 17
"""The lines for the cause, the fault and the evidence, so that a report fits a screen of 24."""


@dataclass(slots=True)
class Finding:
    """A cause in one test. Its fields have types that pytest-xdist can send."""

    cause: str
    subject: str
    """The queue or exchange concerned. A generated name is described by `site` instead."""
    site: str
    """The function that has opened the connection concerned."""
    is_note: bool
    case: str
    fault: str
    text: str
    errors: list[str] = field(default_factory=list)
    """The lines about the application's last exception."""
    brief: list[str] = field(default_factory=list)
    details: list[str] = field(default_factory=list)
    """The history of the messages, the failure of the test, and any output and stacks."""
    other_cases: list[str] = field(default_factory=list)
    test: str = ""
    command: str = ""
    is_accepted: bool = False
    """Whether the baseline file or an `xfail` marker accepts the finding."""

    @property
    def is_problem(self) -> bool:
        """Whether the finding fails its test."""
        return not (self.is_note or self.is_accepted)

    def has_same_cause(self, other: Finding) -> bool:
        """Return whether another finding has this cause in the same queue or the same code."""
        is_same_code = bool(self.site) and self.site == other.site
        return self.cause == other.cause and (self.subject == other.subject or is_same_code)


def subject_of(trial: Trial, place: str, site: str) -> str:
    """Return the name of a place that is the same in all tests. `site` is the code that uses it."""
    label = trial.places.label(place)
    is_generated = label == SERVER_NAMED or (label.startswith(GENERATED) and label != place)
    return f"{GENERATED_NAME} {site or 'another process'}" if is_generated else label


def describe(run: Run, cause: Cause, is_note: bool = False) -> Finding:
    """Return the finding of a failed run."""
    trial, case = run.trial, run.trial.target
    assert case is not None
    assert trial.point is not None
    assert trial.target_event is not None
    site = cause.site or trial.target_event.site
    subject = subject_of(trial, cause.subject, site)
    place = describe_queues(case.queues) or describe_exchange(case.exchange)
    fault = trial.point.describe(name_of(trial.target_message), place)
    found = Finding(cause.name, subject, site, is_note, str(trial.point), fault, cause.text)
    details = Details(run, cause, has_history=not is_note)
    found.errors, found.details = details.errors(), details.full()
    found.brief = details.brief(EVIDENCE_LINES - len(_opening(found)))
    return found


def by_cause(findings: Iterable[Finding]) -> list[list[Finding]]:
    """Group the findings that have the same cause, directly or through another finding."""
    groups: list[list[Finding]] = []
    for finding in findings:
        same = [each for each in groups if any(map(finding.has_same_cause, each))] or [[]]
        if not same[0]:
            groups.append(same[0])
        for other in same[1:]:
            same[0] += other
            groups.remove(other)
        same[0].append(finding)
    return groups


def _opening(finding: Finding) -> list[str]:
    """Return the lines with the cause, the application's exception and the fault."""
    if finding.cause == UNPROVEN:
        return _paragraph(f"Reason: {finding.fault}") + _paragraph(f"To fix: {finding.text}.")
    text = _paragraph(f"{'Result' if finding.is_note else 'Likely cause'}: {finding.text}.")
    return [*text, *finding.errors, *_paragraph(f"Fault: {finding.fault}")]


def format_report(
    title: str, group: list[Finding], max_tests: int | None = None, is_full: bool = False
) -> str:
    """Format the findings of one cause. The first is the example, or the first of each remedy."""
    first = group[0]
    subjects = ", ".join(dict.fromkeys(each.subject for each in group))
    by_remedy = {each.text: each for each in reversed(group)} if first.cause == UNPROVEN else {}
    lines = []
    for each in [it for it in group if by_remedy.get(it.text, first) is it]:
        lines += _opening(each)
        lines += [clip(f"Connection opened by: {each.site}")] if each.site else []
        lines += [*(each.details if is_full else each.brief), f"Rerun: {each.command}"]
        if each.other_cases:
            lines += _paragraph(f"Same cause: {', '.join(each.other_cases)}")
    tests = [it for it in dict.fromkeys(each.test for each in group) if not it.startswith(COMMAND)]
    if tests:
        lines += [f"Affects {pluralize(tests, 'test')}:", *(f"  {it}" for it in tests[:max_tests])]
    if max_tests is not None and len(tests) > max_tests:
        lines.append(f"  ... and {len(tests) - max_tests} more; -v lists all")
    body = indent("\n".join(lines), "   ")
    return "\n".join([*_paragraph(f"{title} {first.cause} ({subjects})"), body])


def _paragraph(text: str) -> list[str]:
    return wrap(text, WIDTH, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)
