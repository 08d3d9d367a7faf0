"""Temporary and permanent disk failures neither lose synced data nor duplicate records."""

from __future__ import annotations

import errno
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from faulty import FaultyFiles

from ...support.invariants import check_invariants
from .log_runs import Run, check
from .small_logs import body, create, fill, open_log, read_all

if TYPE_CHECKING:
    from minibroker.storage.segments.log import Log

STEPS = "aas aaaas ar aaas s aaaaaa s ra as"
FAULTS: dict[str, dict[str, Any]] = {
    "full once": {},
    "full for three": {"times": 3},
    "full for ever": {"times": None},
    "full after a part of a write": {"part": 50},
    "a failed sync that drops its data": {
        "kinds": {"sync"},
        "code": errno.EIO,
        "drops": True,
    },
    "two broken syncs": {"kinds": {"sync"}, "code": errno.EIO, "drops": True, "times": 2},
    "a directory that is not synced": {"kinds": {"create", "delete", "rename"}, "done": True},
    "no new files": {"kinds": {"create"}, "times": 4},
    "no more room": {"kinds": {"resize"}, "times": None},
    "writes that fail and syncs that drop": {
        "kinds": {"write", "sync"},
        "times": 5,
        "part": 20,
        "drops": True,
    },
}


def failed_run(fault: dict[str, Any], number: int) -> Run:
    """Continue after each error, as a broker does, and check the data that would survive."""
    files = FaultyFiles()
    run = Run(files)
    run.open()
    files.fail(at=number, **fault)
    for index, step in enumerate(STEPS.replace(" ", "")):
        try:
            run.step(step)
        except OSError:
            assert run.log is not None
            check_invariants(run.log)
            assert run.log.broken
        check(files.after_power_cut(index), run.synced, run.appended)
    return run


@pytest.mark.sample(1)
@pytest.mark.integration
@pytest.mark.parametrize("name", FAULTS)
def test_synced_data_survives_any_failure_and_a_later_sync_writes_the_rest(
    name: str,
) -> None:
    for number in count():
        run = failed_run(FAULTS[name], number)
        (left,) = run.files._faults
        failed = left.hit
        check(run.files.after_kill(), run.synced, run.appended)
        run.files.heal()
        run.step("s")
        assert run.synced == run.appended
        check(run.files.after_power_cut(number, "nothing"), run.appended, run.appended)
        check(run.files.after_kill(), run.appended, run.appended)
        if not failed:
            assert number > 4
            return


# -- individual failures


def test_segment_without_synced_data_is_written_again() -> None:
    files, log = create()
    positions = fill(log, 10, 20)
    files.fail(kinds={"sync"}, times=2, code=errno.EIO, drops=True)
    for _ in range(2):
        with pytest.raises(OSError, match="Input/output"):
            log.sync()
    log.sync()
    assert len(log.segments) == len(files.list()) == 1
    assert read_all(log, positions) == [body(0, 10), body(1, 20)]
    assert len(open_log(files.after_power_cut(how="nothing")).found) == 2


def test_abandoned_frames_do_not_reappear_after_the_next_segment_is_deleted() -> None:
    files, log = create()
    kept = fill(log, 10)
    log.sync()
    log.add_usage(kept[0], 1, 10)
    fill(log, 20)
    files.fail(kinds={"sync"}, code=errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        log.sync()
    log.sync()
    log.roll()
    since = log.end
    fill(log, 30)
    log.sync()
    (dead,) = log.remove_unused(since, [])
    files.delete(dead.name)
    for left in (files.after_kill(), files.after_power_cut(how="nothing")):
        assert open_log(left, since).payloads == [body(0, 30)]


def test_failure_to_truncate_or_close_a_file_is_tolerated() -> None:
    files, log = create()
    fill(log, 10)
    log.sync()
    files.fail(kinds={"write"}, part=30)
    with pytest.raises(OSError, match="No space"):
        fill(log, 20)
    files.fail(kinds={"resize"})
    log.sync()
    assert open_log(files.after_kill()).payloads == [body(0, 10), body(0, 20)]


def log_with_failed_write(size: int) -> tuple[FaultyFiles, Log, list[int]]:
    """Return a log whose first segment ends with a failed, untruncated write of `size` bytes."""
    files, log = create()
    kept = fill(log, 10)
    log.sync()
    log.add_usage(kept[0], 1, 10)
    fill(log, size)
    files.fail(kinds={"sync"}, code=errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        log.sync()
    files.fail(kinds={"resize"})
    log.sync()
    assert files.list()[log.segments[0].name] > log.segments[0].size
    return files, log, kept


@pytest.mark.parametrize("size", [20, 300, 700])
def test_untruncated_data_is_ignored_after_the_next_segment_is_deleted(size: int) -> None:
    files, log, kept = log_with_failed_write(size)
    log.roll()
    since = log.end
    fill(log, 30)
    log.sync()
    (dead,) = log.remove_unused(since, [])
    files.delete(dead.name)
    for left in (files.after_kill(), files.after_power_cut(how="nothing")):
        opened = open_log(left, since)
        assert opened.payloads == [body(0, 30)]
        assert read_all(opened.log, kept) == [body(0, 10)]


def test_failed_truncation_is_retried_when_the_log_is_opened() -> None:
    files, log, kept = log_with_failed_write(20)
    log.close()
    opened = open_log(files)
    assert opened.payloads == [body(0, 10), body(0, 20)]
    assert files.list()[opened.log.segments[0].name] == opened.log.segments[0].size
    assert read_all(opened.log, kept) == [body(0, 10)]
