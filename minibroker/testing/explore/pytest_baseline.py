"""Reads and updates the baseline of a pytest project.

A connection that outlives its test and never recovers fails all later tests of the process. While
the baseline accepts that finding, such connections are therefore spared. An update first tries
them again, to notice a fix, and otherwise explores the remaining points in a new process.
"""

from __future__ import annotations

import os
import subprocess
import sys
from typing import Any

from ..plugin_state import BASELINE, CASE, UPDATE_BASELINE
from .baseline import Baseline, open_baseline
from .explorer import NO_RECOVERY

SECOND_PASS = "_MINIBROKER_SECOND_PASS"
"""The environment variable that marks the new process of an update."""
POSTPONED = "a connection has not recovered, so the update continues in a new process"


def load_baseline(config: Any) -> Baseline:
    """Read the project's baseline, which is empty if there is none. Raises ValueError."""
    given, configured = config.getoption(BASELINE), config.getini("minibroker_baseline")
    path = config.invocation_params.dir / given if given else configured
    return open_baseline(path, config.rootpath, config.getoption(UPDATE_BASELINE), UPDATE_BASELINE)


def is_first_pass(config: Any) -> bool:
    """Return whether this process has started an update of the baseline."""
    return bool(config.getoption(UPDATE_BASELINE)) and SECOND_PASS not in os.environ


def spares_shared_connections(config: Any, baseline: Baseline) -> bool:
    """Return whether the connections that outlive a test must not get faults."""
    is_accepted = any(each.cause == NO_RECOVERY for each in baseline.entries)
    return is_accepted and not (config.getoption(CASE) or is_first_pass(config))


def run_second_pass(config: Any) -> subprocess.CompletedProcess[str]:
    """Repeat this update of the baseline in a new process, and capture its output."""
    return subprocess.run(
        [sys.executable, "-m", "pytest", *config.invocation_params.args],
        cwd=config.invocation_params.dir,
        env={**os.environ, SECOND_PASS: "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=False,
    )
