"""Writes the reports and the counts at the end of a pytest run."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from textwrap import indent
from typing import Any

from ..formatting import pluralize
from ..plugin_state import BASELINE, CASE, EXPLORATION, SHARED, UPDATE_BASELINE, is_exploring
from .baseline import DEFAULT_NAME, Baseline
from .explorer import Exploration
from .findings import Finding, by_cause, format_report

MAX_LISTED, MAX_AFFECTED = 3, 20
"""The items in a list of the summary, and the tests of a problem, unless pytest is verbose."""
SLOW_RECONNECTS = 5.0
"""The total time for reconnects, in seconds, from which the summary explains how to shorten it."""
RECONNECT_HINT = (
    "{:.0f} seconds were spent waiting for consumers to reconnect. Shorten their delay in tests: "
    "?reconnect_interval=0.01 in aio-pika's URL, the argument reconnect_interval of FastStream, "
    "interval_start for Kombu and Worker, or CONSUMER_RESTART_DELAY_SECS in dramatiq.worker"
)
UNFINISHED = (
    "At {}, the test ended before the redelivery, so it could not notice a duplicate. Wait with "
    "broker.settle(), or shorten the consumer's reconnect delay."
)
LOCALHOST_HINT = ". If the tests connect to localhost:5672, add --minibroker-localhost"


def load_baseline(config: Any) -> Baseline:
    """Read the project's baseline, which is empty if there is none. Raises ValueError."""
    given, configured = config.getoption(BASELINE), config.getini("minibroker_baseline")
    path = (
        config.invocation_params.dir / given
        if given
        else config.rootpath / (configured or DEFAULT_NAME)
    )
    if (given or configured) and not (path.exists() or config.getoption(UPDATE_BASELINE)):
        raise ValueError(f"the baseline {path} does not exist: create it with {UPDATE_BASELINE}")
    return Baseline(path, config.rootpath)


def headline(problems: Sequence[Finding]) -> str:
    """Return the first line of a test's failure."""
    names = ", ".join(dict.fromkeys(each.cause for each in problems))
    return f"fault exploration found {pluralize(problems, 'problem')}: {names}"


def to_record(
    result: Exploration, patterns: dict[str, bool], command: Callable[[str], str]
) -> dict[str, Any]:
    """Return the data for the summary, in types that pytest-xdist can send."""
    copied = (
        "explored",
        "unfinished",
        "reruns",
        "open_cases",
        "places",
        "obstacle",
        "detail",
        "notice",
        "seconds",
    )
    return {
        **{name: getattr(result, name) for name in (*copied, "reconnect_seconds")},
        "findings": list(map(asdict, result.findings)),
        "skipped": dict(result.skipped),
        "undecided": [[reason, command(case)] for case, reason in result.undecided],
        "patterns": patterns,
    }


def _findings_in(record: Mapping[str, Any]) -> list[Finding]:
    return [Finding(**each) for each in record["findings"]]


def shorten_failures(config: Any, reports: Sequence[Any]) -> None:
    """Refer to the summary in each test's failure, now that JUnit XML has its full text."""
    for each in () if config.getoption(CASE) else reports:
        if problems := [it for it in _findings_in(getattr(each, EXPLORATION)) if it.is_problem]:
            each.longrepr = f"{headline(problems)}\nsee the section on fault exploration below"


def write_summary(terminal: Any, reports: Sequence[Any]) -> None:
    """Write one report for each cause, the counts of points, and the unexplored tests."""
    config = terminal.config
    if config.getoption("collectonly") or not (reports or is_exploring(config)):
        return
    by_test = {
        it.nodeid: getattr(it, EXPLORATION) for it in sorted(reports, key=lambda it: it.nodeid)
    }
    records = list(by_test.values())
    terminal.section("fault exploration")
    results = _write_findings(terminal, [it for each in records for it in _findings_in(each)])
    explored, reruns = (sum(each[name] for each in records) for name in ("explored", "reruns"))
    skipped = sum((Counter(each["skipped"]) for each in records), Counter[str]())
    if explored:
        tests = pluralize(sum(bool(each["explored"]) for each in records), "test")
        counts = (
            f"{pluralize(explored, 'point')} explored in {tests} ({pluralize(reruns, 'rerun')})"
        )
        terminal.line(f"{counts}, {skipped.total()} skipped: {results}", bold=True)
    else:
        is_redirected = getattr(config.stash.get(SHARED, None), "serves_localhost", False)
        reason = f": no passing test used a test broker{'' if is_redirected else LOCALHOST_HINT}"
        terminal.line(f"nothing was explored{'' if reports else reason}", red=True, bold=True)
    for reason, count in skipped.most_common():
        terminal.line(f"  {count} skipped: {reason}")
        undecided = (pair for each in records for pair in each["undecided"])
        _write_list(terminal, [f"  {command}" for why, command in undecided if why == reason])
    _write_hints(terminal, records)
    _write_obstacles(terminal, reports)
    if not (config.getoption(CASE) or config.getoption(UPDATE_BASELINE)):
        _write_fixed(terminal, by_test)
    if not explored and not reports:
        terminal.stats["not explored"] = list(terminal.stats.get("passed", ()))
    getattr(terminal, "_set_main_color", lambda: None)()  # adds "not explored" to the last line


def _write_findings(terminal: Any, findings: list[Finding]) -> str:
    """Write the reports, and return their counts."""
    problems = by_cause(each for each in findings if each.is_problem)
    notes = by_cause(each for each in findings if each.is_note)
    accepted = by_cause(each for each in findings if each.is_accepted)
    is_verbose = terminal.verbosity > 0
    for number, group in enumerate(() if terminal.config.getoption(CASE) else problems, 1):
        terminal.line(
            format_report(f"{number}.", group, None if is_verbose else MAX_AFFECTED) + "\n"
        )
    for group in notes:
        terminal.line(format_report("Note:", group, None if is_verbose else MAX_LISTED) + "\n")
    counts = [f"{pluralize(problems, 'problem') if problems else 'no problem'} found"]
    counts += [f"{len(accepted)} accepted"] * bool(accepted)
    counts += [pluralize(notes, "note")] * bool(notes)
    return ", ".join(counts)


def _write_list(terminal: Any, items: Sequence[str]) -> None:
    shown = items if terminal.verbosity > 0 else items[:MAX_LISTED]
    for item in shown:
        terminal.line(f"  {item}")
    if len(shown) < len(items):
        terminal.line(f"  ... and {len(items) - len(shown)} more; -v lists all")


def _write_hints(terminal: Any, records: Sequence[Mapping[str, Any]]) -> None:
    if unfinished := sum(each["unfinished"] for each in records):
        terminal.line(UNFINISHED.format(pluralize(unfinished, "point")), yellow=True)
    waited = sum(each["reconnect_seconds"] for each in records)
    if waited > max(SLOW_RECONNECTS, sum(each["seconds"] for each in records) / 2):
        terminal.line(RECONNECT_HINT.format(waited))
    config = terminal.config
    is_partial = config.getoption("keyword") or config.getoption("file_or_dir")
    is_checked = not (is_partial and config.getini("minibroker_explore_options"))
    patterns = [pair for each in records for pair in each["patterns"].items() if is_checked]
    matched = {pattern for pattern, has_matched in patterns if has_matched}
    for pattern in sorted({pattern for pattern, _ in patterns} - matched):
        terminal.line(f"warning: {pattern} matched nothing in any test", yellow=True)
    for notice in {each["notice"] for each in records if each["notice"] and each["explored"]}:
        terminal.line(f"{notice}, so that fault was explored in each queue", yellow=True)


def _write_obstacles(terminal: Any, reports: Sequence[Any]) -> None:
    by_obstacle: defaultdict[str, list[str]] = defaultdict(list)
    for each in reports:
        record = getattr(each, EXPLORATION)
        if record["obstacle"]:
            detail = indent(record["detail"], "    ")
            by_obstacle[record["obstacle"]].append(f"{each.nodeid}\n{detail}".rstrip())
            terminal.stats.setdefault("not explored", []).append(each)
    for obstacle, tests in by_obstacle.items():
        terminal.line(f"not explored, because {obstacle}:", yellow=True)
        _write_list(terminal, tests)


def _write_fixed(terminal: Any, by_test: Mapping[str, Mapping[str, Any]]) -> None:
    baseline = load_baseline(terminal.config)
    if fixed := baseline.fixed(by_test):
        terminal.line(
            f"fixed; remove from {baseline.path.name} with {UPDATE_BASELINE}:", green=True
        )
        for entry in fixed:
            terminal.line(f"  {entry}")
