"""Runs a pytest item several times, each time with fresh function-scoped fixtures."""

from __future__ import annotations

import asyncio
import gc
import sys
import time
import warnings
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from ...common.advice import UsageWarning
from ..consumers.errors import comes_from_client, is_connection_error
from ..consumers.run import cancel_other_tasks
from ..kit_broker import TestBroker, TestVHost, creation_listeners
from ..patches.origins import Lifetime, classifying
from ..plugin_state import CASE, IS_RERUN, SHARED, UNRELATED
from ..settling.settler import NotSettled
from . import ending, outages, shared_state
from .evidence import Run
from .roles import Classifier
from .trial import Trial
from .watchdog import Watchdog, format_stacks

SIDE_EFFECT_WARNINGS = (
    DeprecationWarning,
    PendingDeprecationWarning,
    ResourceWarning,
    RuntimeWarning,
    UsageWarning,
    pytest.PytestUnhandledThreadExceptionWarning,
    pytest.PytestUnraisableExceptionWarning,
)
"""The warnings that dropped connections and crashed consumers cause in correct programs."""
LOOP_TURN = 0.002
"""Seconds in which the clients in the test's event loop can send their last acks."""
MAX_FAILURE_LINES = 6


class ItemRunner:
    """Runs one test repeatedly without reporting it. The plugin's hooks call its other methods."""

    def __init__(self, item: pytest.Item) -> None:
        self.item = item
        patterns = item.config.getini("python_files")
        self._classifier = Classifier(item.path, item.config.rootpath, patterns)
        self._run: Run | None = None
        self._watchdog: Watchdog | None = None
        self._usual_duration: float | None = None
        self._before = shared_state.capture(self._shared) if self._shared else {}
        self._after: dict[str, shared_state.Contents] | None = None
        """The shared broker's contents after the first run, if the application uses that broker."""
        self._fixtures: dict[Any, Any] = {}
        """The wider fixtures that each run sets up again, with their requests."""

    @property
    def _shared(self) -> TestBroker | None:
        shared = self.item.config.stash.get(SHARED, None)
        return next(iter(shared._brokers), None) if shared else None

    def is_on_shared_broker(self, trial: Trial) -> bool:
        """Return whether the application uses the session's broker without a virtual host."""
        application = trial.application
        return (
            application is not None and application.broker is self._shared and not application.vhost
        )

    def prepare_reruns(self, first: Trial) -> bool:
        """Note what each rerun must reset. Return whether connections have outlived the test."""
        if first.application is None or not self.is_on_shared_broker(first):
            return False
        self._after = shared_state.capture(first.application.broker)
        shared_state.remove_leftovers(first.application, is_abandoned=False)
        outliving = [each for each in first.application.used if not each.closed]
        lifetimes = (first.application.origin_of(each).lifetime for each in outliving)
        requests: list[Any] = [each.fixture for each in lifetimes if each and each.fixture]
        self._fixtures = {each._fixturedef: each for each in requests}
        return bool(outliving)

    def run(self, trial: Trial) -> Run:
        """Run the test. Most fixtures with a wider scope stay active until `finish`."""
        item: Any = self.item
        is_rerun = item.stash[IS_RERUN] = self._usual_duration is not None
        run = self._run = Run(trial)
        trial.unrelated = item.config.stash.get(UNRELATED, ())
        lifetime = Lifetime(is_rerun=is_rerun)
        with self._as_rerun(run) if is_rerun else nullcontext():
            with self._observing(trial, lifetime):
                run.reports = runtestprotocol(item, log=False, nextitem=item.parent)
            lifetime.is_abandoned = is_rerun and bool(run.failures)
            if is_rerun and self._after is not None:
                self._finish_fixtures()
                for application in trial.applications.values():
                    shared_state.remove_leftovers(application, lifetime.is_abandoned)
        if trial.reference is None:
            self._usual_duration = sum(each.duration for each in run.reports)
        return run

    def _finish_fixtures(self) -> None:
        """Tear down the wider fixtures whose connections the faults affect."""
        for definition, request in self._fixtures.items():
            # The errors are expected after a fault, and pytest reports them for an unexplored run.
            with suppress(Exception, pytest.fail.Exception), self.phase():
                definition.finish(request)

    def setting_up(self, request: Any) -> AbstractContextManager[None]:
        """Attribute the connections that a wider fixture opens to that fixture."""
        if request.scope == "function":
            return nullcontext()
        return classifying(self._classifier, Lifetime(request))

    @contextmanager
    def _as_rerun(self, run: Run) -> Iterator[None]:
        assert self._usual_duration is not None
        config = self.item.config
        self._watchdog = Watchdog(run, self._usual_duration, partial(pytest.fail, pytrace=False))
        uses_pdb = config.getoption("usepdb", False) and run.trial.control is None
        watching = nullcontext() if uses_pdb else self._watchdog.running()
        hooks = {"pytest_runtest_logreport"}  # subtests log their reports by themselves
        if run.trial.control is not None:  # its failure is expected
            hooks.add("pytest_exception_interact")
        style = config.getoption("tbstyle", "auto")
        if not config.getoption(CASE):
            config.option.tbstyle = "line"  # formatting a traceback can take longer than the test
        try:
            with _without_side_effect_warnings(), _without_hooks(config, hooks), watching:
                self._reset()
                yield
        finally:
            config.option.tbstyle, self._watchdog = style, None

    def _reset(self) -> None:
        item: Any = self.item
        if self._after is not None and self._shared is not None:
            self._finish_fixtures()
            shared_state.restore(self._shared, shared_state.for_rerun(self._before, self._after))
        item._report_sections, item.user_properties = [], []
        if getattr(item, "cls", None) is not None and vars(item).pop("_instance", None) is not None:
            item._obj = None  # the method is bound to the instance of the earlier run

    @contextmanager
    def _observing(self, trial: Trial, lifetime: Lifetime) -> Iterator[None]:
        def attach(broker: TestBroker) -> None:
            application = trial.attach(broker)
            application.has_test_loop = self._classifier.has_test_loop
            application.is_test_code = self._classifier.is_test_code

        if self._shared is not None:
            attach(self._shared)
        creation_listeners.append(attach)
        try:
            with classifying(self._classifier, lifetime):
                yield
        finally:
            creation_listeners.remove(attach)
            trial.detach()

    def finish(self, nextitem: pytest.Item | None) -> pytest.TestReport | None:
        """Tear down the wider fixtures that the next test does not use, and report any error."""
        item = self.item
        if self._after is not None and self._shared is not None and item.stash[IS_RERUN]:
            shared_state.restore(self._shared, self._after)
        state = item.session._setupstate
        call = pytest.CallInfo.from_call(lambda: state.teardown_exact(nextitem), "teardown")
        return None if call.excinfo is None else pytest.TestReport.from_item_and_call(item, call)

    # -- called by the hooks

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Surround the test function."""
        assert self._run is not None
        trial = self._run.trial
        vhost = getattr(self.item, "funcargs", {}).get("broker_vhost")
        if (shared := self._shared) in trial.applications:
            has_own_broker = len(trial.applications) > 1
            name = vhost.name if isinstance(vhost, TestVHost) else "" if has_own_broker else None
            trial.applications[shared].vhost = name
        trial.begin()
        outages.begin(trial, self._pause)
        with self.phase():
            yield

    def after_call(self, error: BaseException | None) -> None:
        """Let the application recover after the test function."""
        assert self._run is not None
        needs_time = error is not None and not isinstance(error, NotSettled)
        ending.finish(self._run.trial, needs_time, self._pause)
        end = self._run.trial.end
        is_silent = not end.outputs and any(each.error is None for each in end.missing)
        if is_silent and not self._run.stacks.text:
            self._run.stacks = format_stacks()
        loop = self._classifier.test_loop
        if error is not None and self._watchdog is not None and loop and not loop.is_closed():
            _cancel_tasks_on_close(loop)

    def _pause(self, seconds: float) -> None:
        loop = self._classifier.test_loop
        if loop is None or loop.is_closed() or loop.is_running():
            time.sleep(seconds)
        else:
            loop.run_until_complete(asyncio.sleep(seconds or LOOP_TURN))

    def phase(self) -> AbstractContextManager[None]:
        """Surround code that the watchdog of a rerun may interrupt."""
        return nullcontext() if self._watchdog is None else self._watchdog.phase()

    def on_result(self, call: pytest.CallInfo[Any], report: pytest.TestReport) -> None:
        """Record the outcome of one phase of the test."""
        run = self._run
        assert run is not None
        if call.when == "call":
            run.trial.end.test_output = f"{report.caplog}\n{report.capstderr}"
        is_expected = report.skipped and hasattr(report, "wasxfail")
        if not (report.failed or is_expected) or is_unexpected_pass(report):
            return
        error = None if call.excinfo is None else call.excinfo.value
        if call.when == "teardown" and run.trial.target is not None and _is_from_closing(error):
            return
        if run.failures and run.trial.is_interrupted:
            return  # the clean-up after an interruption
        run.has_failed_in_teardown = call.when == "teardown" and not run.failures
        if error is not None and not run.failures:
            run.raised, run.caller_error = error, self._classifier.caller_error(error)
        text = report.longreprtext if call.excinfo is None else call.excinfo.exconly(tryshort=True)
        crash = getattr(report.longrepr, "reprcrash", None)
        if crash is not None and not run.trial.is_interrupted:
            text = f"{Path(crash.path).name}:{crash.lineno}: {text}"
        run.failures.append("\n".join(text.splitlines()[:MAX_FAILURE_LINES]))


def _cancel_tasks_on_close(loop: Any) -> None:
    """Make a loop cancel its tasks when it is closed, as `asyncio.run` does.

    A failed test skips its clean-up. Its tasks would be destroyed while they are pending.
    """

    def close() -> None:
        vars(loop).pop("close", None)
        if not (loop.is_closed() or loop.is_running()) and asyncio.all_tasks(loop):
            loop.run_until_complete(cancel_other_tasks())
        loop.close()

    loop.close = close


def is_unexpected_pass(report: pytest.TestReport) -> bool:
    """Return whether a test with an `xfail` marker has passed."""
    is_strict = report.failed and str(report.longrepr).startswith("[XPASS(strict)]")
    return is_strict or (report.passed and hasattr(report, "wasxfail"))


@contextmanager
def _without_hooks(config: pytest.Config, hooks: set[str]) -> Iterator[None]:
    manager: Any = config.pluginmanager
    real = manager._inner_hookexec

    def call(name: str, *arguments: Any) -> Any:
        return [] if name in hooks else real(name, *arguments)

    manager._inner_hookexec = call
    try:
        yield
    finally:
        manager._inner_hookexec = real


def _is_from_closing(error: BaseException | None) -> bool:
    """Return whether a fixture may have failed to close a connection that a fault had dropped."""
    return error is not None and (is_connection_error(error) or comes_from_client(error))


@contextmanager
def _without_side_effect_warnings() -> Iterator[None]:
    with warnings.catch_warnings():
        for category in SIDE_EFFECT_WARNINGS:
            warnings.simplefilter("ignore", category)
        yield


def collect_garbage() -> None:
    """Finalize the objects that reruns have left, so that no later test gets their warnings."""
    hook, sys.unraisablehook = sys.unraisablehook, lambda _: None
    try:
        with _without_side_effect_warnings():
            gc.collect()
    finally:
        sys.unraisablehook = hook
