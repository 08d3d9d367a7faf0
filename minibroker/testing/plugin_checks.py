"""Fails a test for what its application hides: a handler's exception, or the wrong broker.

`plugin` registers these hooks only for a run that uses a test broker.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack
from typing import Any

import pytest

from .consumers.background import TASK_EVENTS
from .handlers.watch import active
from .kit_broker import AMQP_PORT
from .patches.addresses import guarded
from .plugin_fixtures import has_broker
from .plugin_settings import expected_errors_of
from .plugin_state import IS_RERUN


class TestChecks:
    """The hooks around each test."""

    __test__ = False  # tells pytest that this is not a test class

    def __init__(self) -> None:
        self._during_test = ExitStack()
        self._blocked: list[str] = []

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Discard the failures of the previous test, and guard localhost before any fixture."""
        for each in list(active):
            each.take(BaseException)
        self._blocked = []
        if has_broker(item):
            self._blocked = self._during_test.enter_context(guarded(AMQP_PORT))
            environment = self._during_test.enter_context(pytest.MonkeyPatch.context())
            for name, value in TASK_EVENTS.items():  # for a worker that the test starts itself
                environment.setenv(name, value)

    @pytest.hookimpl(trylast=True)  # after the test function, and only if it has passed
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Fail the test if it has a hidden failure."""
        if text := self._take_failures(item):
            pytest.fail(text, pytrace=False)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        """Add the hidden failures to the report of a test that has failed by itself."""
        if call.when != "teardown" and call.excinfo and not item.stash.get(IS_RERUN, False):
            item.add_report_section(call.when, "application errors", self._take_failures(item))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_teardown(self) -> Generator[None, Any]:
        """End the guard after the last fixture."""
        yield
        self._during_test.close()

    def pytest_unconfigure(self) -> None:
        """End the guard of a test that Ctrl-C has interrupted."""
        self._during_test.close()

    def _take_failures(self, item: pytest.Item) -> str:
        reports, self._blocked[:] = self._blocked[:1], []
        for each in list(active):
            each.wait()
            reports += each.take(expected_errors_of(item))
        return "\n".join(dict.fromkeys(reports))
