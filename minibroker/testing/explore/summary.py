"""Formats the report of an explored test, and the summary at the end of the run."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from textwrap import fill, indent
from typing import Any

from ..formatting import pluralize
from ..plugin_state import EXPLORATION, is_exploring
from .diagnosis import history_of, name_of
from .explorer import Exploration, Finding
from .failures import Point

WIDTH = 100
MAX_LISTED_TESTS = 3
"""The number of tests that the summary names for each obstacle, unless pytest is verbose."""
SLOW_RECONNECTS = 5.0
"""The total time for reconnects, in seconds, from which the summary explains how to shorten it."""
RECONNECT_HINT = (
    "{:.0f} seconds were spent waiting for consumers to reconnect. Shorten their delay in tests: "
    "?reconnect_interval=0.01 in aio-pika's URL, the argument reconnect_interval of FastStream, "
    "interval_start for Kombu and Worker, or CONSUMER_RESTART_DELAY_SECS in dramatiq.worker"
)


def describe_findings(result: Exploration, command: Callable[[Point], str], in_full: bool) -> str:
    """Return the failure report of a test. `in_full` adds the traceback of each failed rerun."""
    names = ", ".join(dict.fromkeys(each.cause.name for each in result.findings))
    parts = [f"fault exploration found {pluralize(result.findings, 'problem')}: {names}"]
    for number, finding in enumerate(result.findings, 1):
        lines = "\n".join(_describe(finding, command))
        parts.append(f"{number}. {indent(lines, '   ').lstrip()}")
        if in_full:
            parts += [each.longreprtext for each in finding.run.reports if each.failed]
    return "\n\n".join(parts)


def _describe(finding: Finding, command: Callable[[Point], str]) -> Iterator[str]:
    trial, cause = finding.run.trial, finding.cause
    yield _paragraph(f"Fault: {finding.fault}")
    yield _paragraph(f"Likely cause: {cause.text}.")
    for message in dict.fromkeys([trial.target_message, cause.message or trial.target_message]):
        if steps := history_of(trial, message):
            yield f"History of {name_of(message)}:"
            yield from (f"  {step}" for step in steps)
    if finding.run.failures:
        yield "The test failed with:"
        yield from (indent(each, "  ") for each in finding.run.failures)
    yield f"Rerun: {command(finding.point)}"
    if finding.other_points:
        yield _paragraph(f"Same cause: {', '.join(map(str, finding.other_points))}")


def _paragraph(text: str) -> str:
    return fill(text, WIDTH, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)


def to_record(
    result: Exploration, patterns: dict[str, bool], command: Callable[[Point], str]
) -> dict[str, Any]:
    """Return the data for the summary, in types that pytest-xdist can send."""
    return {
        "explored": result.explored,
        "reruns": result.reruns,
        "problems": len(result.findings),
        "skipped": dict(result.skipped),
        "undecided": [[reason, command(point)] for point, reason in result.undecided],
        "obstacle": result.obstacle,
        "patterns": patterns,
        "seconds": result.seconds,
        "reconnect_seconds": result.reconnect_seconds,
    }


def write_summary(terminal: Any, reports: Sequence[Any]) -> None:
    """Write the counts of explored and skipped points, and name the unexplored tests."""
    config = terminal.config
    if config.getoption("collectonly") or not (reports or is_exploring(config)):
        return
    records = [getattr(each, EXPLORATION) for each in reports]
    explored, reruns, problems = (
        sum(each[name] for each in records) for name in ("explored", "reruns", "problems")
    )
    skipped = sum((Counter(each["skipped"]) for each in records), Counter[str]())
    terminal.section("fault exploration")
    if explored:
        tests = pluralize(sum(bool(each["explored"]) for each in records), "test")
        counts = (
            f"{pluralize(explored, 'point')} explored in {tests} ({pluralize(reruns, 'rerun')})"
        )
        found = pluralize(problems, "problem") if problems else "no problem"
        terminal.line(f"{counts}, {skipped.total()} skipped: {found} found", red=bool(problems))
    else:
        hint = "" if reports else ": no passing test used a test broker"
        terminal.line(f"nothing was explored{hint}", red=True, bold=True)
    for reason, count in skipped.most_common():
        terminal.line(f"  {count} skipped: {reason}")
        for why, command in (pair for each in records for pair in each["undecided"]):
            if why == reason:
                terminal.line(f"    {command}", yellow=True)
    waited = sum(each["reconnect_seconds"] for each in records)
    if waited > max(SLOW_RECONNECTS, sum(each["seconds"] for each in records) / 2):
        terminal.line(RECONNECT_HINT.format(waited))
    patterns = [pair for each in records for pair in each["patterns"].items()]
    matched = {pattern for pattern, has_matched in patterns if has_matched}
    for pattern in sorted({pattern for pattern, _ in patterns} - matched):
        terminal.line(f"warning: {pattern} matched nothing in any test", yellow=True)
    _write_obstacles(terminal, reports)
    if not explored and not reports:
        terminal.stats["not explored"] = list(terminal.stats.get("passed", ()))
    getattr(terminal, "_set_main_color", lambda: None)()  # adds "not explored" to the last line


def _write_obstacles(terminal: Any, reports: Sequence[Any]) -> None:
    by_obstacle: defaultdict[str, list[str]] = defaultdict(list)
    for report in reports:
        if obstacle := getattr(report, EXPLORATION)["obstacle"]:
            by_obstacle[obstacle].append(report.nodeid)
            terminal.stats.setdefault("not explored", []).append(report)
    for obstacle, tests in by_obstacle.items():
        terminal.line(f"not explored, because {obstacle}:", yellow=True)
        shown = tests if terminal.verbosity > 0 else tests[:MAX_LISTED_TESTS]
        for test in shown:
            terminal.line(f"  {test}")
        if len(shown) < len(tests):
            terminal.line(f"  ... and {len(tests) - len(shown)} more; -v lists all")
