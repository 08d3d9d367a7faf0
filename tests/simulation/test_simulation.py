"""Runs a broker under intermittent faults and checks it against a reference model at each step.

`python -m tests.simulation` runs further seeds.
"""

from __future__ import annotations

import pytest

from .run import run

RUNS = 12
"""Seeds per part, which take about four CPU seconds."""
PARTS = [0, 1, *(pytest.param(part, marks=pytest.mark.integration) for part in range(2, 8))]
"""Two parts suffice for a quick run: storage, server and channels have their own tests."""


@pytest.mark.parametrize("part", PARTS)
def test_guarantees_hold_under_disk_faults_clock_jumps_and_any_thread_order(part):
    for seed in range(part * RUNS, (part + 1) * RUNS):
        found = run(seed)
        if found is not None:
            pytest.fail(found, pytrace=False)
