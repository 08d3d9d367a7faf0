"""The pytest hooks of fault exploration. `plugin` registers them only for a run that explores."""

from __future__ import annotations

import shlex
from collections.abc import Generator
from contextlib import nullcontext
from typing import Any

import pytest

from ..plugin_fixtures import REAL
from ..plugin_state import CASE, EXPLORATION, EXPLORE, IS_RERUN, is_exploring
from .explorer import Exploration, Explorer, Run
from .failures import Point
from .options import Options
from .pytest_runs import (
    ItemRunner,
    collect_garbage,
    garbage_collection_disabled,
    is_unexpected_pass,
)
from .summary import describe_findings, to_record
from .trial import Trial

MARKER = "broker_explore"
NO_BROKER = "it does not use a test broker"
SHARED_BROKER = (
    "its broker outlives the test, so a fault could break other tests: use the broker or "
    "broker_vhost fixture"
)
OWN_FAULTS = "it injects faults of its own"
NO_TRAFFIC = "the application did not publish or receive a message during the test function"
ONLY_TEST_TRAFFIC = (
    "all of its messages went through connections that test code had opened: run consumers with "
    f"broker_consumer, or pass include_connections to the {MARKER} marker"
)
ALL_SKIPPED = "all of its points were skipped"
SKIPPED = f"its {MARKER} marker has skip=True"
ON_REAL_BROKER = "a real broker has no faults"
INTENDED = (OWN_FAULTS, SKIPPED, ON_REAL_BROKER)
"""The obstacles that do not fail a test with the marker."""


def register(config: pytest.Config) -> None:
    """Register the plugin, unless it is registered."""
    if is_exploring(config) and config.getoption(REAL):
        raise pytest.UsageError(f"{EXPLORE} cannot be combined with {REAL}: {ON_REAL_BROKER}")
    if not config.pluginmanager.has_plugin(EXPLORATION):
        config.pluginmanager.register(ExplorationPlugin(config), EXPLORATION)


def _is_dry_run(config: pytest.Config) -> bool:
    return bool(config.getoption("collectonly") or config.getoption("setuponly", False))


def _options_of(item: pytest.Item) -> Options:
    markers = list(item.iter_markers(MARKER))[::-1]  # the closest marker wins
    try:
        if any(marker.args for marker in markers):
            raise TypeError("only keyword arguments are accepted")
        return Options.parse(
            {name: value for each in markers for name, value in each.kwargs.items()}
        )
    except (TypeError, ValueError) as error:
        raise pytest.fail.Exception(f"@pytest.mark.{MARKER}: {error}", pytrace=False) from None


class ExplorationPlugin:
    """Replaces pytest's protocol for the tests that are explored."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._runner: ItemRunner | None = None
        self._explored = 0

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> bool | None:
        """Run and explore a test, and then report it once."""
        try:
            options = _options_of(item)
        except pytest.fail.Exception:
            return None  # `pytest_runtest_setup` reports it
        is_marked = item.get_closest_marker(MARKER) is not None and options.always
        if not (is_marked or is_exploring(self._config)) or _is_dry_run(self._config):
            return None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        self._runner = runner = ItemRunner(item)
        try:
            reports = self._run_and_explore(runner, options, is_marked)
        finally:
            self._runner = None
        if item.stash[IS_RERUN]:
            collect_garbage()
        if (failed := runner.finish(nextitem)) is not None and not reports[-1].failed:
            reports[-1] = failed
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _run_and_explore(self, runner: ItemRunner, options: Options, is_marked: bool) -> list[Any]:
        item, only = runner.item, self._config.getoption(CASE)
        first = runner.run(Trial(options))
        if first.failures or any(each.skipped for each in first.reports):
            return first.reports
        result = Exploration(obstacle=self._obstacle(item, first))
        if not result.obstacle:
            # The limit of pytest-timeout is meant for one run. Reruns have their own.
            getattr(item.ihook, "pytest_timeout_cancel_timer", lambda **_: None)(item=item)
            result = Explorer(first.trial, runner.run).explore(only)
        if not (result.obstacle or result.explored):
            is_unknown = only and not result.reruns
            result.obstacle = f"it has no case {only!r}" if is_unknown else ALL_SKIPPED
        report = first.reports[1]
        if result.findings and is_unexpected_pass(report):
            reason = str(report.longrepr or "").removeprefix("[XPASS(strict)] ")
            report.outcome, report.wasxfail = "skipped", getattr(report, "wasxfail", reason)
        elif result.findings:
            report.outcome = "failed"
            report.longrepr = describe_findings(
                result, lambda each: _command(item, each), bool(only)
            )
            report.sections = result.findings[0].run.reports[-1].sections if only else []
        elif is_marked and result.obstacle and result.obstacle not in INTENDED and not only:
            report.outcome = "failed"
            report.longrepr = f"no fault was explored in this test, because {result.obstacle}"
        if result.obstacle != NO_BROKER:
            setattr(
                report,
                EXPLORATION,
                to_record(result, options.pattern_use(), lambda each: _command(item, each)),
            )
        return first.reports

    def _obstacle(self, item: pytest.Item, first: Run) -> str:
        """Return why a passing test cannot be explored, or ""."""
        trial, fixtures = first.trial, getattr(item, "fixturenames", ())
        application = trial.application
        if trial.options.skip:
            return SKIPPED
        if self._config.getoption(REAL):
            return ON_REAL_BROKER
        if trial.end.has_own_faults:
            return OWN_FAULTS
        if application is not None:
            return "" if application.vhost or application.broker.closed else SHARED_BROKER
        if not any(each.closed for each in trial.brokers) and "broker_vhost" not in fixtures:
            uses_shared = "broker_server" in fixtures or trial.test_events
            return SHARED_BROKER if uses_shared else NO_BROKER
        return ONLY_TEST_TRAFFIC if trial.test_events else NO_TRAFFIC

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Fail a test whose marker is invalid."""
        _options_of(item)

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self) -> Generator[None, Any, None]:
        """Inject faults only while the test function runs."""
        with nullcontext() if self._runner is None else self._runner.calling():
            yield

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_teardown(self) -> Generator[None, Any, None]:
        """Limit the time in which a rerun stops its application."""
        with nullcontext() if self._runner is None else self._runner.time_limit():
            yield

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[Any]) -> Generator[None, Any, None]:
        """Pass the outcome of each phase to the runner."""
        with nullcontext() if self._runner is None else garbage_collection_disabled():
            outcome = yield
        if self._runner is not None and not outcome.excinfo:
            self._runner.on_result(call, outcome.get_result())

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Count the explored points, also those of pytest-xdist's workers."""
        self._explored += getattr(report, EXPLORATION, {}).get("explored", 0)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Fail a run that was asked to explore, but has explored nothing."""
        config = self._config
        is_empty = is_exploring(config) and not self._explored and not _is_dry_run(config)
        if is_empty and not hasattr(config, "workerinput") and not session.exitstatus:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


def _command(item: pytest.Item, point: Point) -> str:
    config: Any = item.config  # the type of a node ID depends on the version of pytest
    test = str(config.cwd_relative_nodeid(item.nodeid))
    return shlex.join(["pytest", test, f"{CASE}={point}"])
