"""A pytest plugin that decides whether the tests catch the active mutant.

A flaky test or a busy machine must not count as a catch. So a test that fails with the mutant must
then pass without it, and fail with it again. Each attempt is a forked process, which is killed if a
test exceeds its time limit. The limit is longer when a failure is verified.

Tests that start a process are skipped: it would be a server, or would not contain the mutant.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import tempfile
from collections import Counter
from contextlib import nullcontext
from itertools import pairwise
from pathlib import Path

import pytest
from _pytest.runner import runtestprotocol
from mutmut.mutation.trampoline import get_mutant_under_test, set_mutant_under_test

from ..support import tiers
from . import reach

CATCHES = Path.cwd().parent / "catches.tsv"
"""Each caught mutant, the test that caught it, and whether that test failed or timed out."""
FLAKY = CATCHES.with_name("flaky.log")
"""The errors of tests that failed without a mutant."""
FIRST_LIMIT, VERIFYING_LIMIT = 1, 4
"""The seconds that a test may take, in addition to five times its duration without a mutant."""
BASELINE, SELF_CHECK = "stats", "fail"
"""mutmut's names for its first run of all tests, and for a run in which every function raises."""
durations: dict[str, float] = {}
"""Measured in mutmut's own process, which forks a child for each mutant."""


def pytest_sessionstart(session: pytest.Session) -> None:
    patch = pytest.MonkeyPatch()
    patch.setattr(subprocess.Popen, "__init__", lambda *_, **__: pytest.skip("starts a process"))
    session.config.add_cleanup(patch.undo)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    if get_mutant_under_test() == SELF_CHECK:
        config.option.markexpr = ""  # a part of the tests would be sampled differently
    directory = tempfile.TemporaryDirectory()  # a killed child cannot remove its own
    config.option.basetemp = directory.name
    config.add_cleanup(directory.cleanup)


def pytest_runtest_setup(item: pytest.Function) -> None:
    if tiers._uses_third_party_server(item):
        pytest.skip("needs a server")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    with reach.recording(item.nodeid) if get_mutant_under_test() == BASELINE else nullcontext():
        return (yield)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    earlier = 0 if report.when == "setup" else durations[report.nodeid]
    durations[report.nodeid] = earlier + report.duration


def pytest_collection() -> bool | None:
    """Leave a mutant's collection to each attempt: most need only a few of the tests."""
    return None if get_mutant_under_test() == BASELINE else True


def pytest_runtestloop(session: pytest.Session) -> bool | None:
    mutant = get_mutant_under_test()
    if mutant == BASELINE:
        return None
    session.testscollected = 1  # or else the exit code would mean "no tests"
    if not mutant:  # mutmut's second run without a mutant, which `_catches` makes unnecessary
        return True
    set_mutant_under_test("")  # for the product's fork handlers
    tests = _tests_for(mutant)
    session.testsfailed = int(any(_catches(session, part, mutant) for part in _in_parts(tests)))
    set_mutant_under_test(mutant)
    return True


def _tests_for(mutant: str) -> list[str]:
    """Return the tests that reach a mutant, by their catches in its function and their duration."""
    is_self_check = mutant == SELF_CHECK
    lines = set() if is_self_check else reach.changed_lines(mutant)
    tests = [test for test, own in reach.lines_by_test.items() if is_self_check or own & lines]
    function = mutant.rpartition("__mutmut_")[0] + "__mutmut_"
    records = CATCHES.read_text(encoding="utf-8").splitlines() if CATCHES.exists() else []
    catches = Counter(each.split("\t")[1] for each in records if each.startswith(function))
    return sorted(tests, key=lambda test: (-catches[test], durations[test]))


def _in_parts(tests: list[str]) -> list[list[str]]:
    return [tests[:3], tests[3:20], tests[20:]]


def _catches(session: pytest.Session, tests: list[str], mutant: str) -> bool:
    while tests and (failure := _first_failure(session, tests, mutant, FIRST_LIMIT)):
        suspect, tests = tests[failure[0]], tests[failure[0] + 1 :]
        if not _first_failure(session, [suspect], "", VERIFYING_LIMIT) and (
            verified := _first_failure(session, [suspect], mutant, VERIFYING_LIMIT)
        ):
            with CATCHES.open("a", encoding="utf-8") as file:
                file.write(f"{mutant}\t{suspect}\t{verified[1]}\n")
            return True
    return False


def _first_failure(
    session: pytest.Session, tests: list[str], mutant: str, limit: float
) -> tuple[int, str] | None:
    """Run tests in a child process, and return the index and the outcome of the first failure."""
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            _run(session, tests, mutant, writing)
        finally:
            os._exit(0)
    os.close(writing)
    try:
        if not os.read(reading, 1):
            pytest.exit(f"cannot collect {tests}")
        for index, test in enumerate(tests):
            if not select.select([reading], [], [], limit + 5 * durations[test])[0]:
                return index, "timed out"
            if os.read(reading, 1) != b".":
                return index, "failed"
        return None
    finally:
        os.close(reading)
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


def _run(session: pytest.Session, tests: list[str], mutant: str, pipe: int) -> None:
    """Write one byte to a pipe after the collection, and one with the result of each test."""
    collected = {item.nodeid: item for item in session.perform_collect(tests)}
    items = [collected[test] for test in tests]
    set_mutant_under_test(mutant)
    os.write(pipe, b".")
    for item, following in pairwise([*items, None]):
        reports = runtestprotocol(item, log=False, nextitem=following)
        errors = [each.longreprtext for each in reports if each.failed]
        if errors and not mutant:
            with FLAKY.open("a", encoding="utf-8") as file:
                file.write(f"{item.nodeid}\n{errors[0]}\n")
        os.write(pipe, b"F" if errors else b".")
