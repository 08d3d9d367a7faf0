"""The pytest hooks of fault exploration. `plugin` registers them only for a run that explores."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Generator, Sequence
from contextlib import nullcontext
from functools import partial
from textwrap import indent
from typing import Any, cast

import pytest
from _pytest.junitxml import xml_key

from ...common.real_time import monotonic
from ..formatting import pluralize
from ..plugin_fixtures import REAL
from ..plugin_state import CASE, EXPLORATION, EXPLORE, IS_RERUN, UPDATE_BASELINE, is_exploring
from .evidence import Run
from .explorer import NO_RECOVERY, Explorer, Knowledge
from .findings import Finding, by_cause, format_report
from .options import Options, parse_settings
from .proof import add_unproven
from .pytest_baseline import (
    POSTPONED,
    is_first_pass,
    load_baseline,
    run_second_pass,
    spares_shared_connections,
)
from .pytest_runs import (
    ItemRunner,
    collect_garbage,
    is_unexpected_pass,
)
from .pytest_summary import headline, shorten_failures
from .reasons import ALL_SKIPPED, NEVER_RECOVERS, OUTLIVES_TEST, OWN_FAULTS
from .result import Exploration
from .summary import findings_in, to_record
from .trial import Trial

MARKER = "broker_explore"
NO_BROKER = "it does not use a test broker"
SHARED_BROKER = (
    "its own TestBroker outlives the test, so a fault could break other tests: use the broker, "
    "broker_vhost or broker_server fixture"
)
NO_TRAFFIC = "the application did not publish or receive a message during the test function"
ONLY_TEST_TRAFFIC = (
    "all of its messages went through connections that test code had opened: run consumers with "
    f"broker_consumer, or pass include_connections to the {MARKER} marker"
)
SKIPPED = f"its {MARKER} marker has skip=True"
ON_REAL_BROKER = "a real broker has no faults"
INTENDED = (OWN_FAULTS, SKIPPED, ON_REAL_BROKER, NEVER_RECOVERS)
"""The obstacles that do not fail a test with the marker."""
AFTER_RERUNS = (
    "Earlier tests were run again with faults. If this failure occurs only with exploration, they "
    "have left state behind, such as an open circuit breaker: reset it in a function-scoped "
    f"fixture, or mark the earlier test with {MARKER}(skip=True)."
)
AFTER_BROKEN = (
    "The fault {} in {} has left state behind, such as an open circuit breaker, which probably "
    "fails this test too: reset it in a function-scoped fixture."
)
PROGRESS_INTERVAL = 5.0
"""Seconds between lines about the progress, unless pytest is verbose."""
REPEATED_OPTIONS = ("--minibroker-localhost", "--minibroker-clock", "--minibroker-profile")
"""The options that the command for a rerun repeats."""


def register(config: pytest.Config) -> ExplorationPlugin:
    """Return the plugin, and register it first if necessary."""
    if is_exploring(config) and config.getoption(REAL):
        raise pytest.UsageError(f"{EXPLORE} cannot be combined with {REAL}: {ON_REAL_BROKER}")
    if not config.pluginmanager.has_plugin(EXPLORATION):
        config.pluginmanager.register(ExplorationPlugin(config), EXPLORATION)
    return cast("ExplorationPlugin", config.pluginmanager.get_plugin(EXPLORATION))


def _is_dry_run(config: pytest.Config) -> bool:
    return bool(config.getoption("collectonly") or config.getoption("setuponly", False))


def _selects_tests(config: pytest.Config) -> bool:
    """Return whether single tests were selected, so that an omitted one may prove their queues."""
    has_node_id = any("::" in each for each in config.args)
    return bool(has_node_id or config.getoption("keyword") or config.getoption("lf", False))


def _options_of(item: pytest.Item, defaults: dict[str, Any]) -> Options:
    markers = list(item.iter_markers(MARKER))[::-1]  # the closest marker wins
    try:
        if any(marker.args for marker in markers):
            raise TypeError("only keyword arguments are accepted")
        return Options.parse(
            defaults | {name: value for each in markers for name, value in each.kwargs.items()}
        )
    except (TypeError, ValueError) as error:
        raise pytest.fail.Exception(f"@pytest.mark.{MARKER}: {error}", pytrace=False) from None


class ExplorationPlugin:
    """Replaces pytest's protocol for the tests that are explored."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._runner: ItemRunner | None = None
        self._records: dict[str, dict[str, Any]] = {}
        self._is_postponing = False
        self._remark = ""
        """The explanation for the failure of a later test, once a test has been run again."""
        self._second_pass_output = ""
        self._known = Knowledge()
        self._start = self._last_progress = monotonic()
        try:
            self._defaults = parse_settings(config.getini("minibroker_explore_options"))
        except (TypeError, ValueError) as error:
            raise pytest.UsageError(f"minibroker_explore_options: {error}") from None
        try:
            self._baseline = load_baseline(config)
        except ValueError as error:
            raise pytest.UsageError(str(error)) from None
        self._spares_shared = spares_shared_connections(config, self._baseline)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> bool | None:
        """Run and explore a test, and then report it once."""
        try:
            options = _options_of(item, self._defaults)
        except pytest.fail.Exception:
            return None  # `pytest_runtest_setup` reports it
        has_marker = item.get_closest_marker(MARKER) is not None
        is_marked = has_marker and options.always and not options.skip
        if not (is_marked or is_exploring(self._config)) or _is_dry_run(self._config):
            return None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        self._runner = runner = ItemRunner(item)
        try:
            reports = self._run_and_explore(runner, options, is_marked)
        finally:
            self._runner = None
        if item.stash[IS_RERUN]:
            self._remark = self._remark or AFTER_RERUNS
            collect_garbage()
        if (failed := runner.finish(nextitem)) is not None and not reports[-1].failed:
            reports[-1] = failed
        for report in reports:
            if report.failed and self._remark and not hasattr(report, EXPLORATION):
                report.sections.append(("fault exploration", self._remark))
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _run_and_explore(self, runner: ItemRunner, options: Options, is_marked: bool) -> list[Any]:
        item, only = runner.item, self._config.getoption(CASE)
        if self._spares_shared:
            options.shared_connections = False
        first = runner.run(Trial(options))
        if first.failures or any(each.skipped for each in first.reports):
            return first.reports
        result = Exploration(obstacle=self._obstacle(runner, first))
        if not result.obstacle:
            # The limit of pytest-timeout is meant for one run. Reruns have their own.
            getattr(item.ihook, "pytest_timeout_cancel_timer", lambda **_: None)(item=item)
            on_progress = partial(self._show_progress, item)
            explorer = Explorer(first, runner.run, self._known, on_progress)
            result = explorer.explore(only, runner.prepare_reruns(first.trial))
        if result.broken_by:
            self._remark = AFTER_BROKEN.format(result.broken_by, item.nodeid)
        self._handle_no_recovery(result)
        if not (result.obstacle or result.explored):
            result.obstacle = result.notice or ALL_SKIPPED
        call = first.reports[1]
        self._judge(item, result, call)
        if result.has_problem:  # pytest would show the output of the run that has passed
            first.reports[-1].sections = []
        if is_marked and result.obstacle and result.obstacle not in INTENDED and not only:
            call.outcome = "failed"
            call.longrepr = f"no fault was explored in this test, because {result.obstacle}"
        if result.obstacle != NO_BROKER:
            setattr(call, EXPLORATION, to_record(result, options.pattern_use()))
            first.reports[-1].user_properties += properties_of(result)
        return first.reports

    def _handle_no_recovery(self, result: Exploration) -> None:
        """Account for a connection that has not recovered, now or according to the baseline."""
        if self._spares_shared and (count := result.skipped.pop(OUTLIVES_TEST, 0)):
            result.skipped[NEVER_RECOVERS] = count
            result.obstacle = result.obstacle or ("" if result.explored else NEVER_RECOVERS)
        if is_first_pass(self._config) and any(it.cause == NO_RECOVERY for it in result.findings):
            self._is_postponing = True
            result.doubts.clear()  # the second pass decides them

    def _judge(self, item: pytest.Item, result: Exploration, call: Any) -> None:
        """Fail the test if it has a finding that is not accepted."""
        only, is_expected = self._config.getoption(CASE), is_unexpected_pass(call)
        accepts_all = is_expected or self._config.getoption(UPDATE_BASELINE)
        for each in result.doubts:
            each.is_note |= not only and _selects_tests(self._config)
        for each in [*result.findings, *result.doubts]:
            each.test, each.command = item.nodeid, _command(item, each.case)
            is_known = not only and self._baseline.entry_of(each, result.places) is not None
            each.is_accepted = not each.is_note and (accepts_all or is_known)
        if is_expected and any(each.is_accepted for each in result.findings):
            reason = str(call.longrepr or "").removeprefix("[XPASS(strict)] ")
            call.outcome, call.wasxfail = "skipped", getattr(call, "wasxfail", reason)
        elif problems := [each for each in result.findings if each.is_problem]:
            numbered = enumerate(problems, 1)
            parts = [format_report(f"{number}.", [it], is_full=True) for number, it in numbered]
            failed = [each for run in result.failed_runs for each in run.reports if each.failed]
            parts += [each.longreprtext for each in failed if only]
            call.outcome, call.longrepr = "failed", "\n\n".join([headline(problems), *parts])
            has_output = only and result.failed_runs
            call.sections = result.failed_runs[0].reports[-1].sections if has_output else []

    def _show_progress(self, item: pytest.Item, text: str) -> None:
        config, now = self._config, monotonic()
        if config.option.verbose < 1 and now < self._last_progress + PROGRESS_INTERVAL:
            return
        self._last_progress = now
        line = f"exploring {item.nodeid}: {text} ({now - self._start:.0f} s)"
        terminal = config.pluginmanager.get_plugin("terminalreporter")
        if hasattr(config, "workerinput"):  # pytest-xdist discards a worker's standard output
            sys.stderr.write(f"\n{line}")
        elif terminal is not None:
            terminal.ensure_newline()
            start = "\n" if terminal._tw.width_of_current_line else ""
            terminal.write(f"{start}{line}\n", flush=True)

    def _obstacle(self, runner: ItemRunner, first: Run) -> str:
        """Return why a passing test cannot be explored, or ""."""
        trial, application = first.trial, first.trial.application
        if trial.options.skip:
            return SKIPPED
        if self._config.getoption(REAL):
            return ON_REAL_BROKER
        if trial.end.has_own_faults:
            return OWN_FAULTS
        if application is not None:
            is_private = application.vhost or application.broker.closed
            return "" if is_private or runner.is_on_shared_broker(trial) else SHARED_BROKER
        if trial.test_events:
            return ONLY_TEST_TRAFFIC
        fixtures = {"broker_vhost", "broker_server"} & set(getattr(runner.item, "fixturenames", ()))
        return NO_TRAFFIC if fixtures or any(it.closed for it in trial.applications) else NO_BROKER

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Fail a test whose marker is invalid, and skip one that is left to a second pass."""
        _options_of(item, self._defaults)
        if self._is_postponing:
            pytest.skip(POSTPONED)

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, Any]:
        """Note the wider fixtures that connect, and limit the time of a rerun's set-up."""
        if self._runner is None:
            yield
            return
        with self._runner.setting_up(request), self._runner.phase():
            yield

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self) -> Generator[None, Any]:
        """Inject faults only while the test function runs."""
        with nullcontext() if self._runner is None else self._runner.calling():
            outcome = yield
        if self._runner is not None:
            self._runner.after_call(outcome.excinfo[1] if outcome.excinfo else None)

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_teardown(self) -> Generator[None, Any]:
        """Limit the time in which a rerun stops its application."""
        with nullcontext() if self._runner is None else self._runner.phase():
            yield

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[Any]) -> Generator[None, Any]:
        """Pass the outcome of each phase to the runner."""
        outcome = yield
        if self._runner is not None and not outcome.excinfo:
            self._runner.on_result(call, outcome.get_result())

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the results, also those of pytest-xdist's workers."""
        if hasattr(report, EXPLORATION):
            self._records[report.nodeid] = getattr(report, EXPLORATION)

    def conclude(self, session: pytest.Session, reports: Sequence[Any]) -> None:
        """Fail a run that has an unproven queue or has explored nothing, and write the baseline.

        `reports` includes those that pytest-xdist has sent before this plugin was registered.
        """
        config = self._config
        if hasattr(config, "workerinput") or _is_dry_run(config):
            return
        shorten_failures(config, reports)
        self._records |= {each.nodeid: getattr(each, EXPLORATION) for each in reports}
        unproven = add_unproven(self._records)
        add_unproven_cases(config, unproven)
        records = self._records.values()
        is_useful = any(each["explored"] or each["obstacle"] == NEVER_RECOVERS for each in records)
        is_empty = is_exploring(config) and not is_useful
        if not session.exitstatus and (is_empty or any(each.is_problem for each in unproven)):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        if config.getoption(UPDATE_BASELINE):
            self._baseline.update(self._records)
        causes = (it.cause for each in records for it in findings_in(each))
        if is_first_pass(config) and NO_RECOVERY in causes:
            done = run_second_pass(config)
            session.exitstatus, self._second_pass_output = done.returncode, done.stdout

    @pytest.hookimpl(trylast=True)
    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Name the baseline that was written."""
        if self._second_pass_output:
            terminalreporter.line(f"{POSTPONED}:\n{indent(self._second_pass_output, '  ')}")
        elif self._config.getoption(UPDATE_BASELINE) and not _is_dry_run(self._config):
            count = pluralize(self._baseline.entries, "finding")
            terminalreporter.line(f"wrote {count} to {self._baseline.path}")


def _command(item: pytest.Item, case: str) -> str:
    config: Any = item.config  # the type of a node ID depends on the version of pytest
    given = {name: value for name in REPEATED_OPTIONS if (value := config.getoption(name))}
    options = [name if value is True else f"{name}={value}" for name, value in given.items()]
    overrides = config.getoption("override_ini", None) or ()
    options += [f"-o{each}" for each in overrides if each.startswith("minibroker_")]
    test = str(config.cwd_relative_nodeid(item.nodeid))
    return shlex.join(["pytest", test, *options, f"{CASE}={case}" if case else EXPLORE])


# -- JUnit XML


def properties_of(result: Exploration) -> list[tuple[str, str]]:
    """Return the properties for the test case of an explored test."""
    blind = (("minibroker_blind", queue) for queue in result.blind_to)
    obstacle = [("minibroker_not_explored", result.obstacle)] if result.obstacle else []
    return [*map(_as_property, result.findings), *blind, *obstacle]


def _as_property(finding: Finding) -> tuple[str, str]:
    kind = "note" if finding.is_note else "accepted" if finding.is_accepted else "problem"
    return f"minibroker_{kind}", f"{finding.cause} ({finding.subject}): {finding.command}"


def add_unproven_cases(config: pytest.Config, unproven: list[Finding]) -> None:
    """Add a test case for each unproven queue, which is known only after the last test.

    Other plugins do not receive these reports, because no such test could be run again.
    """
    if (xml := config.stash.get(xml_key, None)) is None:
        return
    for group in by_cause(unproven):
        name = f"unproven[{group[0].subject}]"
        report = partial(pytest.TestReport, f"minibroker::{name}", ("minibroker", None, name), {})
        problems = [each for each in group if each.is_problem]
        text = format_report("Queue is", problems) if problems else None
        xml.pytest_runtest_logreport(report("failed" if problems else "passed", text, "call"))
        properties = list(map(_as_property, group))
        xml.pytest_runtest_logreport(report("passed", None, "teardown", user_properties=properties))
