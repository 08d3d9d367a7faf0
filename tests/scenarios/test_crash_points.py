"""All durability guarantees hold after a crash at any file system operation.

After a simulated power cut, the disk keeps an arbitrary part of the unsynced data.
"""

from __future__ import annotations

import pytest

from faulty import FaultyFiles, PowerCut
from minibroker import Broker, ManualClock

from .crash_workload import SEGMENT, Guarantees, run_workload

DISK_STATES = 16
"""The number of possible disk states tested after each crash."""


def check_recovery(files: FaultyFiles, guarantees: Guarantees) -> None:
    """Open the broker and check the guarantees, twice."""
    for _ in range(2):
        with Broker(data=files, clock=ManualClock(), segment_size=SEGMENT) as broker:
            guarantees.check(broker)
    assert not files.opened


@pytest.fixture(scope="module")
def operations() -> list[str]:
    """Run the complete workload and return its disk operations."""
    files, guarantees = FaultyFiles(), Guarantees()
    run_workload(files, guarantees)
    check_recovery(files.after_kill(), guarantees)
    return files.history


def crashed(at: int) -> tuple[FaultyFiles, Guarantees]:
    """Run the workload with a power cut at the operation numbered `at`."""
    files, guarantees = FaultyFiles(), Guarantees()
    files.stop_at(at)
    with pytest.raises(PowerCut):
        run_workload(files, guarantees)
    return files, guarantees


def test_workload_covers_all_risky_operations(operations: list[str]) -> None:
    kinds = {operation.split()[0] for operation in operations}
    assert kinds == {"create", "delete", "rename", "resize", "sync", "write"}
    assert sum("checkpoint" in operation for operation in operations) > 4
    assert any(
        operation.startswith("rename") and "segment" in operation for operation in operations
    )


@pytest.mark.integration
@pytest.mark.sample(3)
@pytest.mark.parametrize("part", range(8))
def test_guarantees_hold_after_a_power_cut_at_any_operation(
    operations: list[str], part: int, every: int
) -> None:
    for at in range(part, len(operations), 8)[::every]:
        files, guarantees = crashed(at)
        for seed in range(DISK_STATES):
            try:
                check_recovery(files.after_power_cut(seed), guarantees)
            except BaseException as error:
                error.add_note(f"after operation {at} ({operations[at]}), disk {seed}")
                raise


@pytest.mark.integration
def test_guarantees_hold_after_a_kill_at_any_operation(operations: list[str], every: int) -> None:
    for at in range(len(operations))[::every]:
        files, guarantees = crashed(at)
        try:
            check_recovery(files.after_kill(), guarantees)
        except BaseException as error:
            error.add_note(f"after operation {at} ({operations[at]})")
            raise
