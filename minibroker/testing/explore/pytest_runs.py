"""Runs a pytest item several times, each time with fresh function-scoped fixtures."""

from __future__ import annotations

import asyncio
import gc
import signal
import sys
import threading
import time
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from ...common.advice import UsageWarning
from ..consumers.errors import comes_from_client, is_connection_error
from ..kit_broker import TestBroker, creation_listeners
from ..kit_vhost import TestVHost
from ..patches.origins import classifying
from ..plugin_state import CASE, IS_RERUN, SHARED
from ..waiting.deadline import Deadline
from .explorer import Run
from .roles import Classifier
from .trial import Trial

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
SLOWDOWN = 5
"""How many times longer than the first run a rerun may take, besides the waits for a recovery."""
INTERRUPT_INTERVAL = 3.0
"""Seconds between attempts to interrupt a hung test, because a callback may swallow one."""
MAX_FAILURE_LINES = 6


class ItemRunner:
    """Runs one test repeatedly without reporting it. The plugin's hooks call its other methods."""

    def __init__(self, item: pytest.Item) -> None:
        self.item = item
        patterns = item.config.getini("python_files")
        self._classifier = Classifier(item.path, item.config.rootpath, patterns)
        self._run: Run | None = None
        self._first_duration: float | None = None

    def run(self, trial: Trial) -> Run:
        """Run the test. Fixtures with a wider scope stay active until `finish`."""
        item: Any = self.item
        is_rerun = item.stash[IS_RERUN] = self._first_duration is not None
        if is_rerun:
            self._reset_item()
        run = self._run = Run(trial)
        with self._as_rerun() if is_rerun else nullcontext(), self._observing(trial):
            run.reports = runtestprotocol(item, log=False, nextitem=item.parent)
        if not is_rerun:
            self._first_duration = sum(each.duration for each in run.reports[1:])
        return run

    @contextmanager
    def _as_rerun(self) -> Iterator[None]:
        config = self.item.config
        style = config.getoption("tbstyle", "auto")
        if not config.getoption(CASE):
            config.option.tbstyle = "line"  # formatting a traceback can take longer than the test
        try:
            with _without_side_effect_warnings(), _without_reports(config):
                yield
        finally:
            config.option.tbstyle = style

    def _reset_item(self) -> None:
        item: Any = self.item
        item._report_sections, item.user_properties = [], []
        if getattr(item, "cls", None) is not None and vars(item).pop("_instance", None) is not None:
            item._obj = None  # the method is bound to the instance of the earlier run

    @contextmanager
    def _observing(self, trial: Trial) -> Iterator[None]:
        for broker in self._shared_brokers():
            trial.attach(broker)
        creation_listeners.append(trial.attach)
        try:
            with classifying(self._classifier):
                yield
        finally:
            creation_listeners.remove(trial.attach)
            trial.detach()

    def _shared_brokers(self) -> list[TestBroker]:
        shared = self.item.config.stash.get(SHARED, None)
        return [] if shared is None else shared._brokers[:1]

    def finish(self, nextitem: pytest.Item | None) -> pytest.TestReport | None:
        """Tear down the wider fixtures that the next test does not use, and report any error."""
        item = self.item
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
        for broker in self._shared_brokers():
            trial.restrict(broker, vhost.name if isinstance(vhost, TestVHost) else "")
        trial.begin()
        with self.time_limit():
            yield
        trial.finish(self._pause)

    def _pause(self, seconds: float) -> None:
        loop = self._classifier.test_loop
        if loop is None or loop.is_closed() or loop.is_running():
            time.sleep(seconds)
        else:
            loop.run_until_complete(asyncio.sleep(seconds))

    @contextmanager
    def time_limit(self) -> Iterator[None]:
        """Fail a rerun that waits forever, for example for a lost message. Not on Windows."""
        is_main = threading.current_thread() is threading.main_thread()
        if (
            sys.platform == "win32"
            or self._first_duration is None
            or not is_main
            or self.item.config.getoption("usepdb", False)
        ):
            yield
            return
        assert self._run is not None
        waits = self._run.trial.options.reconnect_timeout + 2 * Deadline(None).seconds
        seconds = waits + SLOWDOWN * self._first_duration

        def interrupt(*_: object) -> None:
            pytest.fail(f"the test did not finish within {seconds:.0f} seconds")

        handler = signal.signal(signal.SIGALRM, interrupt)
        timer = signal.setitimer(signal.ITIMER_REAL, seconds, INTERRUPT_INTERVAL)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, *timer)
            signal.signal(signal.SIGALRM, handler or signal.SIG_DFL)

    def on_result(self, call: pytest.CallInfo[Any], report: pytest.TestReport) -> None:
        """Record the outcome of one phase of the test."""
        run = self._run
        assert run is not None
        is_expected = report.skipped and hasattr(report, "wasxfail")
        if not (report.failed or is_expected) or is_unexpected_pass(report):
            return
        error = None if call.excinfo is None else call.excinfo.value
        if call.when == "call":
            run.raised = error
        elif call.when == "teardown" and run.trial.target is not None and _is_from_closing(error):
            return
        text = report.longreprtext if call.excinfo is None else call.excinfo.exconly(tryshort=True)
        if (crash := getattr(report.longrepr, "reprcrash", None)) is not None:
            text = f"{Path(crash.path).name}:{crash.lineno}: {text}"
        run.failures.append("\n".join(text.splitlines()[:MAX_FAILURE_LINES]))


def is_unexpected_pass(report: pytest.TestReport) -> bool:
    """Return whether a test with an `xfail` marker has passed."""
    is_strict = report.failed and str(report.longrepr).startswith("[XPASS(strict)]")
    return is_strict or (report.passed and hasattr(report, "wasxfail"))


@contextmanager
def _without_reports(config: pytest.Config) -> Iterator[None]:
    """Discard the reports that subtests log by themselves."""
    manager: Any = config.pluginmanager
    real = manager._inner_hookexec

    def call(name: str, *arguments: Any) -> Any:
        return [] if name == "pytest_runtest_logreport" else real(name, *arguments)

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


@contextmanager
def garbage_collection_disabled() -> Iterator[None]:
    """Keep finalizers from running while pytest formats a failure.

    The finalizer of a failed asyncio task formats a traceback. Both parse source code, and nesting
    that raises `SystemError` in Python 3.11 (https://github.com/python/cpython/issues/106905).
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def collect_garbage() -> None:
    """Finalize the objects that reruns have left, so that no later test gets their warnings."""
    hook, sys.unraisablehook = sys.unraisablehook, lambda _: None
    try:
        with _without_side_effect_warnings():
            gc.collect()
    finally:
        sys.unraisablehook = hook
