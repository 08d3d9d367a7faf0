"""A pytest plugin with which .ci/windows_test.py resumes a run after Wine has crashed.

Each attempt writes its results to its own file in one folder, and omits the tests that passed
in earlier attempts.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

RESULTS = Path(os.environ["MINIBROKER_TEST_RESULTS"])


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    latest = dict(
        line.rpartition(" ")[::2]
        for file in sorted(RESULTS.parent.iterdir())
        if file != RESULTS
        for line in file.read_text(encoding="utf-8").splitlines()
    )
    items[:] = [item for item in items if latest.get(item.nodeid) != "passed"]


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if "PYTEST_XDIST_WORKER" in os.environ:
        return  # the controller receives the same report
    with RESULTS.open("a", encoding="utf-8") as file:
        if report.when == "call" or report.failed:
            print(report.nodeid, report.outcome, file=file)
