"""Runs the recipe of docs/testing/dramatiq.md, and checks the page's claims."""

from __future__ import annotations

import re

import pytest

from ..support.installed import require_module
from .test_python_blocks import ROOT

pytest_plugins = ["pytester"]

PAGE = (ROOT / "docs/testing/dramatiq.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"(?ms)^```python (\S+)\n(.*?)^```$", PAGE))
CONFIG = """
[pytest]
addopts = -p minibroker --minibroker-strict --show-capture=no
filterwarnings =
    error
    ignore:BlockingConnection is deprecated:DeprecationWarning
"""
CHARGED = "test_shop.py::test_order_is_charged"
REJECTED = "test_shop.py::test_order_without_amount_is_rejected"
NO_THREADS = """
import threading

def test_no_thread_is_left():
    assert threading.enumerate() == [threading.main_thread()]
"""
RAISING = """
import shop

def test_raises(wait_for_actors):
    shop.charge.send("A3", 0)
    wait_for_actors()

def test_only_settles(broker, wait_for_actors):
    shop.charge.send("A4", 0)
    broker.settle()
    broker.assert_queue("default.XQ", ready=1)
"""
DELAYS = """
import dramatiq
import shop

attempts = []

@dramatiq.actor(queue_name="mail")
def remind():
    attempts.append(1)
    if len(attempts) == 1:
        raise dramatiq.Retry(delay=1)

def test_requested_retry_runs(wait_for_actors):
    remind.send()
    wait_for_actors()
    assert len(attempts) == 2

def test_long_delay_stays_pending(broker, wait_for_actors):
    broker.ignore_unacked("*.DQ")
    shop.charge.send_with_options(args=("A5", 30), delay=600_000)
    wait_for_actors()
    broker.assert_queue("default.DQ", unacked=1)
"""


@pytest.fixture
def project(pytester, monkeypatch):
    require_module("dramatiq")
    require_module("pika")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # other plugins are slow to load
    monkeypatch.delenv("AMQP_URL", raising=False)
    pytester.makefile(".ini", pytest=CONFIG)
    for name, code in FILES.items():
        (pytester.path / name).write_text(code)
    return pytester


def change_application(project, old, new):
    assert old in FILES["shop.py"]
    (project.path / "shop.py").write_text(FILES["shop.py"].replace(old, new))


@pytest.mark.integration
@pytest.mark.parametrize("order", [(CHARGED, REJECTED), (REJECTED, CHARGED)], ids=["page", "back"])
def test_the_tests_pass_in_any_order_and_leave_no_threads(project, order):
    project.makepyfile(test_threads=NO_THREADS)
    project.runpytest_subprocess(*order, "test_threads.py").assert_outcomes(passed=3)


@pytest.mark.integration
def test_a_raising_actor_fails_its_test_with_its_traceback(project):
    project.makepyfile(test_raising=RAISING)
    result = project.runpytest_subprocess("--tb=short", "test_raising.py", CHARGED)
    result.assert_outcomes(failed=1, errors=1, passed=2)
    result.stdout.fnmatch_lines([
        "* ERROR at teardown of test_only_settles *",
        "shop.py:*: in charge",
        "E * ValueError: order A4 has no amount",
        "* test_raises *",
        "shop.py:*: in charge",
        "E * ValueError: order A3 has no amount",
    ])  # fmt: skip


@pytest.mark.integration
def test_a_short_delay_is_awaited_and_a_long_one_can_stay_pending(project):
    project.makepyfile(test_delays=DELAYS)
    project.runpytest_subprocess("test_delays.py").assert_outcomes(passed=2)


@pytest.mark.full
def test_exploration_finds_no_problem(project):
    result = project.runpytest_subprocess("--minibroker-explore")
    result.assert_outcomes(passed=2)
    result.stdout.fnmatch_lines(["* points explored in 2 tests *: no problem found*"])
    assert result.ret == 0


@pytest.mark.full
def test_exploration_reports_an_actor_that_is_not_idempotent(project):
    (statement,) = re.findall(r"`(charges\[order\] = .*?)`", PAGE)
    change_application(project, "charges[order] = amount", statement)
    result = project.runpytest_subprocess("--minibroker-explore", CHARGED)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["1. not idempotent (default)"])


@pytest.mark.full
def test_exploration_reports_a_lost_message_without_confirms(project):
    change_application(project, ", confirm_delivery=True", "")
    result = project.runpytest_subprocess("--minibroker-explore", CHARGED)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["1. no confirms (default)"])
