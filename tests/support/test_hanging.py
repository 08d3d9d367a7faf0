"""The watchdog kills a hung test and prints its stack traces."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]
PROGRAM = """
import faulthandler, threading
from tests.support.hanging import Watchdog, disable_watchdog

faulthandler.enable()
Watchdog.current = Watchdog(timeout=1)
test = Watchdog.current.pytest_runtest_protocol()
next(test)
{before}
threading.Event().wait({seconds})
test.close()
Watchdog.current.pytest_unconfigure()
"""


def run(before: str, seconds: float | None) -> subprocess.CompletedProcess[str]:
    program = PROGRAM.format(before=before, seconds=seconds)
    return subprocess.run(
        [sys.executable, "-c", program], check=False, cwd=ROOT, capture_output=True, text=True
    )


@pytest.mark.skipif(sys.platform == "win32", reason="pipes cannot be waited for there")
def test_a_hung_worker_is_killed_and_prints_its_stacks() -> None:
    ended = run("", None)
    assert ended.returncode == -signal.SIGABRT
    assert "it is ended after 1 s" in ended.stderr
    assert "in wait" in ended.stderr


def test_may_take_long_disables_the_timeout() -> None:
    assert run("disable_watchdog()", 2.5).returncode == 0
