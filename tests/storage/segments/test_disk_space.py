"""How large the files of a log are on disks of different sizes, and the room that is kept free."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

import pytest

from faulty import FaultyFiles
from minibroker.storage.segments.filesystem import DiskFileSystem
from minibroker.storage.segments.log import SEGMENT_SIZE
from minibroker.storage.segments.space import RESERVE_FILE, Reserve, Sizes, room_of

if TYPE_CHECKING:
    from pathlib import Path

MIB = 1 << 20


@pytest.mark.parametrize("room", [None, 100 << 30])
def test_where_there_is_room_segments_are_as_large_as_they_may_be(room: int | None) -> None:
    assert Sizes.suiting(room, SEGMENT_SIZE) == Sizes(SEGMENT_SIZE, 8 * MIB)
    assert Sizes.suiting(room, 4096) == Sizes(4096, 64 << 10)


@pytest.mark.parametrize("room", [8 * MIB, 10 * MIB, 30 * MIB, 1 << 30])
def test_a_small_disk_has_room_for_many_segments_and_one_rewritten(room: int) -> None:
    sizes = Sizes.suiting(room, SEGMENT_SIZE)
    assert sizes.segment <= room // 64
    assert sizes.segment // 2 <= sizes.reserve <= room // 5


def test_the_room_is_what_is_free_and_what_the_log_has(tmp_path: Path) -> None:
    assert room_of(FaultyFiles({"a": bytes(100)}, capacity=1000)) == 1000
    files = DiskFileSystem(tmp_path)
    assert room_of(files) == pytest.approx(files.free(), rel=0.1)


def test_a_file_system_that_cannot_tell_does_not_matter() -> None:
    class Failing(FaultyFiles):
        def free(self) -> int:
            raise OSError

    assert room_of(Failing()) is None


def test_a_file_system_need_not_tell_its_room() -> None:
    class Silent:
        """One with the methods that are asked for alone."""

        def list(self) -> dict[str, int]:
            return {}

    assert room_of(Silent()) is None  # type: ignore[arg-type]  # nothing else is called


# -- the reserve


def test_the_room_is_taken_once_and_given_back() -> None:
    files = FaultyFiles()
    reserve = Reserve(files, 1000)
    assert not reserve.held
    assert reserve.hold()
    assert reserve.hold()
    assert files.list() == {RESERVE_FILE: 1000}
    assert files.history.count(f"create {RESERVE_FILE}") == 1
    reserve.release()
    assert not reserve.held
    assert files.list() == {}
    assert files.opened == []


@pytest.mark.parametrize("kind", ["create", "resize"])
def test_a_disk_without_so_much_room_keeps_none_of_it_and_says_why(kind: str) -> None:
    files = FaultyFiles()
    reserve = Reserve(files, 1000)
    files.fail(kinds={kind})
    assert not reserve.hold()
    assert not reserve.held
    assert reserve.error is not None
    assert reserve.error.errno == errno.ENOSPC
    assert files.list() == {}
    assert files.opened == []
    assert reserve.hold()


def test_a_disk_on_which_nothing_can_be_done_is_no_error_until_the_room_is_needed() -> None:
    files = FaultyFiles()
    reserve = Reserve(files, 1000)
    reserve.hold()
    files.fail(times=None)
    with pytest.raises(OSError, match="No space left"):
        reserve.release()
    assert not reserve.held
    assert not reserve.hold()
