"""Shares work out among the processes of pytest-xdist.

Each process reads all test files, and pytest compiles what no other has compiled before. So each
reads them in another order: in the same one all would compile everything, side by side.

With `--dist worksteal` each process gets one part of the tests and goes through it in order. What
takes long comes first in each part: at the end one process would have it alone, and the others
nothing.
"""

from __future__ import annotations

import os
from pathlib import Path
from random import Random

import pytest

TESTS = Path(__file__).parent
LONG = {
    TESTS / "outages" / "test_outages.py",
    TESTS / "client" / "remote" / "test_kills.py",
    TESTS / "client" / "bridge" / "test_kill.py",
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
