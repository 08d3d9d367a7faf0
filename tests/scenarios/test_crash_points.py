"""All durability guarantees hold after a crash at any file system operation.

After a simulated power cut, the disk keeps an arbitrary part of the unsynced data.
"""

from __future__ import annotations

import pytest

from faulty import FaultyFiles, PowerCut
from minibroker import Broker, ManualClock
from story import SEGMENT, Promises, tell

FATES = 16
"""The number of possible disk states tested after each crash."""


def reopened(files: FaultyFiles, promises: Promises) -> None:
    """Open the broker and check the guarantees, twice."""
    for _ in range(2):
        with Broker(data=files, clock=ManualClock(), segment_size=SEGMENT) as broker:
            promises.check(broker)
    assert not files.opened


@pytest.fixture(scope="module")
def operations() -> list[str]:
    """Run the complete workload and return its disk operations."""
    files, promises = FaultyFiles(), Promises()
    tell(files, promises)
    reopened(files.after_kill(), promises)
    return files.history


def crashed(at: int) -> tuple[FaultyFiles, Promises]:
    """Run the workload with a power cut at the operation numbered `at`."""
    files, promises = FaultyFiles(), Promises()
    files.stop_at(at)
    with pytest.raises(PowerCut):
        tell(files, promises)
    return files, promises


def test_workload_covers_all_risky_operations(operations: list[str]) -> None:
    kinds = {operation.split()[0] for operation in operations}
    assert kinds == {"create", "delete", "rename", "resize", "sync", "write"}
    assert sum("checkpoint" in operation for operation in operations) > 4
    assert any(
        operation.startswith("rename") and "segment" in operation for operation in operations
    )


@pytest.mark.parametrize("part", range(8))
def test_guarantees_hold_after_a_power_cut_at_any_operation(
    operations: list[str], part: int, every: int
) -> None:
    for at in range(part, len(operations), 8)[::every]:
        files, promises = crashed(at)
        for seed in range(FATES):
            try:
                reopened(files.after_power_cut(seed), promises)
            except BaseException as error:
                error.add_note(f"after operation {at} ({operations[at]}), disk {seed}")
                raise


def test_guarantees_hold_after_a_kill_at_any_operation(operations: list[str], every: int) -> None:
    for at in range(len(operations))[::every]:
        files, promises = crashed(at)
        try:
            reopened(files.after_kill(), promises)
        except BaseException as error:
            error.add_note(f"after operation {at} ({operations[at]})")
            raise
