"""Segment sizes on disks of different capacities, and the disk reserve."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

import pytest

from faulty import FaultyFiles
from minibroker.storage.segments.filesystem import FileSystem
from minibroker.storage.segments.log import SEGMENT_SIZE
from minibroker.storage.segments.reserve import RESERVE_FILE, DiskReserve
from minibroker.storage.segments.space import Sizes, capacity_of
from minibroker.storage.segments.windows import disk_file_system

if TYPE_CHECKING:
    from pathlib import Path

MIB = 1 << 20


@pytest.mark.parametrize("room", [None, 100 << 30])
def test_large_disk_uses_the_maximum_segment_size(room: int | None) -> None:
    assert Sizes.for_capacity(room, SEGMENT_SIZE) == Sizes(SEGMENT_SIZE, 8 * MIB)
    assert Sizes.for_capacity(room, 4096) == Sizes(4096, 64 << 10)


@pytest.mark.parametrize("room", [8 * MIB, 10 * MIB, 30 * MIB, 1 << 30])
def test_small_disk_fits_many_segments_and_one_rewrite(room: int) -> None:
    sizes = Sizes.for_capacity(room, SEGMENT_SIZE)
    assert sizes.segment <= room // 64
    assert sizes.segment // 2 <= sizes.reserve <= room // 5


def test_capacity_is_free_space_plus_the_size_of_the_log(tmp_path: Path) -> None:
    assert capacity_of(FaultyFiles({"a": bytes(100)}, capacity=1000)) == 1000
    files = disk_file_system(tmp_path)
    assert capacity_of(files) == pytest.approx(files.free(), rel=0.1)


def test_failure_to_query_free_space_is_tolerated() -> None:
    class Failing(FaultyFiles):
        def free(self) -> int:
            raise OSError

    assert capacity_of(Failing()) is None


def test_file_system_need_not_report_free_space() -> None:
    class MinimalFileSystem(FileSystem):
        """A file system with only the required methods."""

        def list(self) -> dict[str, int]:
            return {}

    assert capacity_of(MinimalFileSystem()) is None  # type: ignore[abstract]  # nothing else is called


# -- the reserve


def test_reserve_is_allocated_once_and_released() -> None:
    files = FaultyFiles()
    reserve = DiskReserve(files, 1000)
    assert not reserve.allocated
    assert reserve.allocate()
    assert reserve.allocate()
    assert files.list() == {RESERVE_FILE: 1000}
    assert files.history.count(f"create {RESERVE_FILE}") == 1
    reserve.release()
    assert not reserve.allocated
    assert files.list() == {}
    assert files.opened == []


@pytest.mark.parametrize("kind", ["create", "resize"])
def test_failed_reserve_allocation_takes_no_space_and_records_the_error(kind: str) -> None:
    files = FaultyFiles()
    reserve = DiskReserve(files, 1000)
    files.fail(kinds={kind})
    assert not reserve.allocate()
    assert not reserve.allocated
    assert reserve.error is not None
    assert reserve.error.errno == errno.ENOSPC
    assert not any(files.list().values())
    assert files.opened == []
    assert reserve.allocate()


def test_failing_disk_raises_only_when_the_reserve_is_released() -> None:
    files = FaultyFiles()
    reserve = DiskReserve(files, 1000)
    reserve.allocate()
    files.fail(times=None)
    with pytest.raises(OSError, match="No space left"):
        reserve.release()
    assert not reserve.allocated
    assert not reserve.allocate()
