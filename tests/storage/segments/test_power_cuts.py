"""After a power cut at any point, the log contains all synced data and a prefix of the rest."""

from __future__ import annotations

import errno
from itertools import count

import pytest

from faulty import FaultyFiles, PowerCut

from .log_runs import Run, check


def stopped_runs() -> list[Run]:
    """Return one run for each operation at which the power can fail, and a complete run."""
    runs: list[Run] = []
    for number in count():
        files = FaultyFiles()
        files.stop_at(number)
        run = Run(files)
        runs.append(run)
        if run.all():
            return runs
    raise AssertionError


@pytest.mark.integration
def test_power_cut_at_any_operation_keeps_synced_data(every: int) -> None:
    runs = stopped_runs()
    assert len(runs) > 60
    for run in runs[::-every]:
        for seed in range(12):
            check(run.files.after_power_cut(seed), run.synced, run.appended)
        check(run.files.after_power_cut(how="nothing"), run.synced, run.appended)
        check(run.files.after_power_cut(how="all"), run.written, run.appended)


def test_kill_at_any_operation_keeps_written_data() -> None:
    for run in stopped_runs():
        check(run.files.after_kill(), run.written, run.appended)


@pytest.mark.integration
def test_opening_may_be_interrupted_by_another_power_cut(every: int) -> None:
    for run in stopped_runs()[:: -max(every, 3)]:
        for seed in range(4):
            left = run.files.after_power_cut(seed)
            for number in count():
                again = left.after_kill()
                again.stop_at(number)
                try:
                    check(again, run.synced, run.appended)
                    break
                except PowerCut:
                    pass
                check(again.after_power_cut(seed), run.synced, run.appended)


@pytest.mark.integration
def test_data_recovered_after_a_power_cut_survives_the_next_one(every: int) -> None:
    for run in stopped_runs()[:: -max(every, 2)]:
        for seed in range(6):
            left = run.files.after_power_cut(seed)
            found = check(left, run.synced, run.appended)
            assert check(left.after_power_cut(how="nothing"), found, found) == found
            second = Run(left, found)
            second.all("aasaaa")
            check(left.after_power_cut(seed), second.synced, second.appended)


@pytest.mark.parametrize("steps", ["a", "aa", "aasaa", "aaaaaas", "asa"])
def test_data_recovered_after_a_kill_is_synced_even_if_an_earlier_sync_dropped_it(
    steps: str,
) -> None:
    files = FaultyFiles()
    run = Run(files)
    run.all(steps)
    files.fail(kinds={"sync"}, times=None, code=errno.EIO, drops=True)
    for _ in range(3):
        with pytest.raises(OSError, match="Input/output"):
            run.run_steps("as")
        restarted = files.after_kill()
        found = check(restarted, run.synced, run.appended)
        again = Run(restarted, found)
        again.all("as")
        check(restarted.after_power_cut(how="nothing"), found + 1, found + 1)
