"""Writes the section on fault exploration at the end of a pytest run."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from textwrap import indent
from typing import Any

from ..formatting import pluralize
from ..plugin_state import CASE, EXPLORATION, SHARED, UPDATE_BASELINE, is_exploring
from .findings import UNPROVEN, Finding
from .pytest_baseline import load_baseline
from .summary import Summary, findings_in

SLOW_RECONNECTS = 5.0
"""The total time for reconnects, in seconds, from which the summary explains how to shorten it."""
RECONNECT_HINT = (
    "{:.0f} seconds were spent waiting for consumers to reconnect. Shorten their delay in tests: "
    "?reconnect_interval=0.01 in aio-pika's URL, the argument reconnect_interval of FastStream, "
    "interval_start for Kombu and Worker, or CONSUMER_RESTART_DELAY_SECS in dramatiq.worker"
)
LOCALHOST_HINT = ". If the tests connect to localhost:5672, add --minibroker-localhost"


def headline(problems: Sequence[Finding]) -> str:
    """Return the first line of a test's failure."""
    names = ", ".join(dict.fromkeys(each.cause for each in problems))
    return f"fault exploration found {pluralize(problems, 'problem')}: {names}"


def shorten_failures(config: Any, reports: Sequence[Any]) -> None:
    """Refer to the summary in each test's failure, now that JUnit XML has its full text."""
    for each in () if config.getoption(CASE) else reports:
        if problems := [it for it in findings_in(getattr(each, EXPLORATION)) if it.is_problem]:
            each.longrepr = f"{headline(problems)}\nsee the section on fault exploration below"


def write_summary(terminal: Any, reports: Sequence[Any]) -> None:
    """Write one report for each cause, the counts of points, and the unexplored tests."""
    config = terminal.config
    if config.getoption("collectonly") or not (reports or is_exploring(config)):
        return
    by_test = {
        it.nodeid: getattr(it, EXPLORATION) for it in sorted(reports, key=lambda it: it.nodeid)
    }
    summary = Summary(by_test, terminal.line, terminal.verbosity > 0, bool(config.getoption(CASE)))
    terminal.section("fault exploration")
    results = summary.write_findings(shows_problems=not summary.is_full)
    tests = pluralize(sum(bool(each["explored"]) for each in by_test.values()), "test")
    is_redirected = SHARED in config.stash and config.stash[SHARED].serves_localhost
    reason = f": no passing test used a test broker{'' if is_redirected else LOCALHOST_HINT}"
    summary.write_counts(results, f" in {tests}", "" if reports else reason)
    is_partial = config.getoption("keyword") or config.getoption("file_or_dir")
    is_checked = not (is_partial and config.getini("minibroker_explore_options"))
    summary.write_warnings(is_checked)
    waited = summary.total("reconnect_seconds")
    if waited > max(SLOW_RECONNECTS, summary.total("seconds") / 2):
        terminal.line(RECONNECT_HINT.format(waited))
    _write_obstacles(terminal, summary, reports)
    if not (config.getoption(CASE) or config.getoption(UPDATE_BASELINE)):
        summary.write_baseline_changes(load_baseline(config), UPDATE_BASELINE)
    findings = (it for each in by_test.values() for it in findings_in(each))
    if unproven := {
        it.subject: it.test for it in findings if it.cause == UNPROVEN and it.is_problem
    }:
        by_id = {each.nodeid: each for each in reports}
        terminal.stats[UNPROVEN] = [by_id[each] for each in unproven.values()]
    if not reports:
        terminal.stats["not explored"] = list(terminal.stats.get("passed", ()))
    getattr(terminal, "_set_main_color", lambda: None)()  # adds these counts to the last line


def _write_obstacles(terminal: Any, summary: Summary, reports: Sequence[Any]) -> None:
    by_obstacle: defaultdict[str, list[str]] = defaultdict(list)
    for each in reports:
        record = getattr(each, EXPLORATION)
        if record["obstacle"]:
            detail = indent(record["detail"], "    ")
            by_obstacle[record["obstacle"]].append(f"{each.nodeid}\n{detail}".rstrip())
            terminal.stats.setdefault("not explored", []).append(each)
    for obstacle, tests in by_obstacle.items():
        terminal.line(f"not explored, because {obstacle}:", yellow=True)
        summary.write_list(tests)
