"""Exploration finds the bug that is planted in each service of the corpus, and passes its twin."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

CORPUS = Path(__file__).with_name("corpus")
TESTS = re.findall(r"def (test_\w+)", (CORPUS / "happy_paths.py").read_text(encoding="utf-8"))
REPEATS = int(os.environ.get("MINIBROKER_CORPUS_REPEATS", "1"))
OUTCOME = re.compile(
    r"^(PASSED|FAILED|ERROR) \S+?\[(.*?)\](?: - fault exploration found .*?: (.*))?", re.MULTILINE
)


@pytest.fixture
def run_corpus(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("COLUMNS", "300")
    shutil.copytree(CORPUS, pytester.path, dirs_exist_ok=True)
    plugins = ["-pminibroker", "-ppytest_asyncio.plugin", "-pxdist", "-pno:cacheprovider"]
    options = ["-rA", "--minibroker-strict", "-ominibroker_timeout=30", "--minibroker-explore"]
    options.append("-ominibroker_explore_options=restart_downtime=0.05")
    return lambda *arguments: pytester.runpytest_subprocess(*plugins, *options, *arguments)


def check(result):
    output = result.stdout.str()
    outcomes = OUTCOME.findall(output)
    assert "correct" in [bug for _, bug, _ in outcomes], output
    for outcome, bug, causes in outcomes:
        assert outcome == ("PASSED" if bug == "correct" else "FAILED"), output
        assert bug == "correct" or bug in causes.split(", "), output
    assert not re.search("not explored|unknown cause|Note:|blind tests,", output), output


@pytest.mark.sample("test_kombu-0")
@pytest.mark.parametrize("repeat", range(REPEATS))
@pytest.mark.parametrize("test", TESTS)
def test_every_bug_is_found_and_every_twin_passes(run_corpus, test, repeat):
    check(run_corpus(f"happy_paths.py::{test}"))


@pytest.mark.full
def test_exploration_works_with_xdist(run_corpus):
    result = run_corpus("happy_paths.py", "-n2", "-k", "tests_loop and (correct or idempotent)")
    check(result)
    result.stdout.re_match_lines([r"\d+ points explored in 2 tests .*: 1 problem found"])
