"""Runs the client libraries' published test suites against MiniBroker."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from ...support.hanging import may_take_long
from .catalogue import SUITES, Suite
from .packages import PACKAGES

if TYPE_CHECKING:
    from .beside import Beside


@pytest.mark.parametrize("suite", SUITES, ids=[suite.name for suite in SUITES])
def test_the_clients_own_tests_pass_as_on_rabbitmq(suite: Suite, beside: Beside) -> None:
    may_take_long()
    outcome = beside.outcome(suite)
    unexpected = set(outcome.failed) - set(suite.left_out)
    assert not unexpected, outcome.output
    assert outcome.passed >= suite.passes, outcome.output


@pytest.mark.parametrize("suite", PACKAGES, ids=[suite.name for suite in PACKAGES])
def test_packages_that_build_on_kombu_pass_with_their_import_changed(
    suite: Suite, beside: Beside
) -> None:
    test_the_clients_own_tests_pass_as_on_rabbitmq(suite, beside)
