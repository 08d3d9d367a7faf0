"""Exploration of an application that `broker_process` runs."""

from __future__ import annotations

import pytest

from ...support.order_service import COMMAND
from ...support.platforms import needs_socket_owners, requires

pytest_plugins = ["pytester"]
pytestmark = [pytest.mark.integration, needs_socket_owners]

TEST = """
    from pathlib import Path
    import time

    @pytest.mark.broker_explore(always=False, supervised={supervised})
    def test_order(broker, broker_process, tmp_path):
        broker_process({command}, cwd=tmp_path)
        broker.connect().channel().publish("", "orders", b"7")
        broker.settle(30)
        ledger, deadline = tmp_path / "ledger", time.monotonic() + {wait}
        while not (ledger.exists() and ledger.read_text()) and time.monotonic() < deadline:
            time.sleep(0.02)
        assert ledger.read_text() == "7\\n"
"""
children = requires("parent IDs in a job object")
full = pytest.mark.full


def row(flags, fault, outcome, *marks):
    return pytest.param(flags, fault, outcome, id=f"{fault}: {flags or 'correct'}", marks=marks)


@pytest.mark.parametrize(
    ("flags", "fault", "outcome"),
    [
        row("", "crash-before-ack", None, full),
        row("", "restart-before-delivery", None, full),
        row("memory", "crash-before-ack", "not idempotent", full),
        row("early-ack", "crash-after-ack", "ack before the work", full),
        row("lock", "crash-after-ack", "no restart*PID file*FileExistsError"),
        row("exit", "lose-ack", "no reconnect*status 3*supervised=True*the connection is lost"),
        row("exit supervised", "restart-before-delivery", None, full),
        row("pool", "crash-children", "job lost with its process", children, full),
        row("spawn", "crash-children", "job lost with its process", children, full),
        row("mark", "crash-in-job", "not idempotent*was interrupted"),
        row("slow", "crash-in-job", None, full),
        row("pool requeue", "crash-children", None, children, full),
    ],
)
def test_a_fault_shows_the_bug_of_a_process(explore, flags, fault, outcome):
    tests = TEST.format(
        command=[*COMMAND, *flags.split()],
        supervised="supervised" in flags,
        wait=3 * ("early-ack" in flags),
    )
    result = explore(tests, option=f"--minibroker-case={fault}:orders:1")
    result.assert_outcomes(passed=int(not outcome), failed=int(bool(outcome)))
    text = " ".join(result.stdout.str().split())
    assert "1 point explored" in text
    pytest.LineMatcher([text]).fnmatch_lines([f"*{outcome or 'no problem found'}*"])


@pytest.mark.full
@children
def test_a_kill_that_misses_the_job_is_repeated_and_does_not_count_as_a_pass(explore):
    tests = TEST.format(command=[*COMMAND, "helper"], supervised=False, wait=0)
    result = explore(tests, "-v", option="--minibroker-case=crash-children:orders:1")
    assert result.stdout.str().count("1/1 crash-children") == 3
    result.stdout.fnmatch_lines(["nothing was explored", "*1 skipped: *may have missed the job*"])
