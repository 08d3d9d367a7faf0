"""Load balancing between pytest-xdist workers.

Every worker collects all test files, and pytest compiles the files that are not yet cached. Each
worker therefore collects in a different order, so that the workers do not compile the same files.

With `--dist worksteal`, each worker runs one share of the tests in order. Slow tests are moved to
the start of each share, so that the run does not end with one busy worker.
"""

from __future__ import annotations

import os
from pathlib import Path
from random import Random

import pytest

TESTS = Path(__file__).parents[1]
LONG = {
    TESTS / "outages" / "test_outages.py",
    TESTS / "client" / "backends" / "test_kills.py",
    TESTS / "client" / "bridge" / "test_kill.py",
    TESTS / "client" / "clusters" / "test_failover.py",
    TESTS / "client" / "test_packaging.py",
    TESTS / "interop" / "differential" / "test_differential.py",
    TESTS / "interop" / "moved" / "test_suite.py",
    TESTS / "interop" / "suites" / "test_suites.py",
    TESTS / "interop" / "test_real_broker.py",
}


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    report = yield
    if isinstance(collector, pytest.Directory):
        Random(os.environ["PYTEST_XDIST_WORKER"]).shuffle(report.result)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]):
    items.sort(key=lambda item: item.path)  # all processes must have the same order
    yield  # until it is clear which tests will run
    processes = int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
    long = [item for item in items if item.path in LONG]
    others = iter([item for item in items if item.path not in LONG])
    ordered: list[pytest.Item] = []
    for number in range(processes):
        part = long[number::processes]
        size = (len(items) - len(ordered)) // (processes - number)  # as pytest-xdist does it
        ordered += [*part, *(next(others) for _ in range(size - len(part)))]
    items[:] = ordered
