"""Runs the client libraries' published test suites against MiniBroker."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from ...support.hanging import disable_watchdog
from .catalogue import SUITES, Suite
from .packages import PACKAGES

if TYPE_CHECKING:
    from .background import BackgroundRunner


def as_param(suite: Suite):
    return pytest.param(suite, id=suite.name, marks=pytest.mark.full if suite.slow else ())


@pytest.mark.parametrize("suite", [as_param(suite) for suite in SUITES])
def test_the_clients_own_tests_pass_as_on_rabbitmq(
    suite: Suite, background: BackgroundRunner
) -> None:
    disable_watchdog()
    outcome = background.outcome(suite)
    unexpected = set(outcome.failed) - set(suite.expected_failures)
    assert not unexpected, outcome.output
    assert outcome.passed >= suite.passes, outcome.output


@pytest.mark.parametrize("suite", [as_param(suite) for suite in PACKAGES])
def test_packages_that_build_on_kombu_pass_with_their_import_changed(
    suite: Suite, background: BackgroundRunner
) -> None:
    test_the_clients_own_tests_pass_as_on_rabbitmq(suite, background)
