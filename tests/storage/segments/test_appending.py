"""A log stores records in order, in segments, and reads them back by position."""

from __future__ import annotations

import errno

import pytest
from hypothesis import given
from hypothesis import strategies as st

from faulty import FaultyFiles
from minibroker.errors import LogCorrupt
from minibroker.storage.segments import record
from minibroker.storage.segments.log import FRAME_END, FRAME_HEADER, MIN_PREALLOCATION, Log
from minibroker.storage.segments.rewrite import Rewrite
from minibroker.storage.segments.segment import HEADER_SIZE, Segment

from ...support.invariants import check_invariants
from .small_logs import SEGMENT, body, create, fill, open_log, read_all


def test_records_are_read_by_their_positions_before_and_after_a_sync() -> None:
    _, log = create()
    first, second, third = fill(log, 10, 20, 700)
    for _ in range(2):
        assert log.read([first, third]) == [(1, body(0, 10)), (1, body(2, 700))]
        assert log.read([second]) == [(1, body(1, 20))]
        assert log.read([]) == []
        log.sync()
    check_invariants(log)


def test_frame_contains_all_records_of_a_commit_consecutively() -> None:
    _, log = create()
    encoded = [record.encode(kind, b"x" * kind) for kind in (1, 2, 3)]
    log.append(encoded)
    position = FRAME_HEADER
    for kind, each in enumerate(encoded, 1):
        assert log.read([position]) == [(kind, b"x" * kind)]
        position += len(each)
    assert log.end == position + FRAME_END


def test_appended_data_is_unsynced_until_a_sync() -> None:
    files, log = create()
    fill(log, 10)
    assert (log.unsynced, log.synced) == (log.end, 0)
    log.sync()
    assert (log.unsynced, log.synced) == (0, log.end)
    count = files.count
    log.sync()
    assert files.count == count, "there is nothing to sync"


def test_full_segment_is_synced_and_releases_its_preallocated_space() -> None:
    files, log = create(segment_size=400)
    fill(log, 100, 100, 100)
    first, second = log.segments
    assert files.list()[first.name] == first.size <= 400
    assert log.synced == first.end == second.base
    assert open_log(files.after_power_cut(how="nothing")).payloads == [body(0), body(1)]


def test_frame_larger_than_a_segment_gets_its_own_segment() -> None:
    files, log = create(segment_size=400)
    positions = fill(log, 10, 2000, 10)
    assert [segment.base + FRAME_HEADER for segment in log.segments] == positions
    log.sync()
    assert len(open_log(files).found) == 3


def test_preallocation_never_exceeds_the_segment_size() -> None:
    files, log = create(segment_size=1 << 20)
    fill(log, 10)
    assert MIN_PREALLOCATION <= files.list()[log.segments[0].name] <= MIN_PREALLOCATION + 200
    fill(log, 200_000)
    assert files.list()[log.segments[0].name] == 1 << 20
    resizes = files.history.count(f"resize {log.segments[0].name}")
    fill(log, *[100] * 100)
    assert files.history.count(f"resize {log.segments[0].name}") == resizes == 2


def test_nearly_full_disk_allocates_only_the_required_space() -> None:
    files, log = create(segment_size=1 << 20)
    files.fail(kinds={"resize"})
    fill(log, 10)
    assert files.list() == {log.segments[0].name: log.segments[0].size}
    assert not log.broken
    files.fail(kinds={"resize"}, times=2)
    with pytest.raises(OSError, match="No space left"):
        fill(log, 10)
    log.sync()
    assert len(open_log(files.after_power_cut(how="nothing")).found) == 2


def test_frame_that_fills_a_segment_allocates_once() -> None:
    files, log = create(segment_size=300)
    files.fail(kinds={"resize"})
    with pytest.raises(OSError, match="No space left"):
        fill(log, 400)
    assert [each for each in files.history if each.startswith("resize")] == [
        "resize 00000000000000000000.segment"
    ]


def test_rolling_syncs_and_the_next_frame_begins_another_segment() -> None:
    files, log = create()
    log.roll()
    assert log.segments == []
    fill(log, 10, 20)
    log.roll()
    log.roll()
    assert log.synced == log.end
    assert files.list() == {log.segments[0].name: log.segments[0].size}
    end = log.end
    fill(log, 30)
    log.sync()
    assert [segment.base for segment in log.segments] == [0, end]
    check_invariants(log)


def test_rolling_an_empty_segment_reuses_it_for_the_next_frame() -> None:
    _, log = create()
    log.broken = True
    log.sync()
    assert [segment.size for segment in log.segments] == [HEADER_SIZE]
    log.roll()
    positions = fill(log, 10)
    log.sync()
    assert len(log.segments) == 1
    assert read_all(log, positions) == [body(0, 10)]


def test_reopened_log_appends_to_its_last_segment() -> None:
    files, log = create()
    fill(log, 10, 20)
    log.sync()
    log.close()
    assert files.opened == []
    opened = open_log(files)
    fill(opened.log, 30)
    opened.log.sync()
    assert len(files.list()) == 1
    assert open_log(files).payloads == [body(0, 10), body(1, 20), body(0, 30)]


def test_position_beyond_the_log_or_in_a_deleted_segment_is_not_found() -> None:
    _, log = create(segment_size=300)
    with pytest.raises(LogCorrupt, match="no segment contains position 0"):
        log.find(0)
    positions = fill(log, 100, 100, 100)
    log.sync()
    assert [log.find(position) for position in positions] == log.segments
    with pytest.raises(LogCorrupt, match=f"no segment contains position {log.end}"):
        log.read([log.end])
    log.segments.pop(1)
    with pytest.raises(LogCorrupt):
        log.read([positions[1]])
    assert len(log.read([positions[0], positions[2]])) == 2


# -- usage accounting


def test_size_and_live_bytes_are_summed_over_all_segments() -> None:
    _, log = create(segment_size=300)
    positions = fill(log, 100, 100)
    log.sync()
    log.add_usage(positions[0], 1, 113)
    log.add_usage(positions[1], 2, 50)
    assert log.live_bytes == 163
    log.add_usage(positions[1], -1, -20)
    assert [(segment.live_entries, segment.live_bytes) for segment in log.segments] == [
        (1, 113),
        (1, 30),
    ]
    assert log.size == sum(segment.size for segment in log.segments)
    check_invariants(log)


def three_segments(entries: int = 0) -> tuple[FaultyFiles, Log]:
    """Create a log with three segments that each have `entries` live entries."""
    files, log = create(segment_size=300)
    for position in fill(log, 100, 100, 100):
        log.add_usage(position, entries, entries)
    log.sync()
    return files, log


def test_unused_segments_below_a_position_are_removed_except_the_last() -> None:
    _, log = three_segments()
    first, second, third = log.segments
    log.read([FRAME_HEADER])
    assert log.remove_unused(0, []) == []
    assert log.remove_unused(log.end, [first]) == [second]
    assert log.remove_unused(first.end, []) == [first]
    assert log.remove_unused(log.end, []) == []
    assert log.segments == [third]
    _, log = three_segments(entries=1)
    assert log.remove_unused(log.end, []) == []
    assert Log(FaultyFiles(), bytes(16), [], 0).remove_unused(9, []) == []


def test_last_synced_segment_is_never_removed() -> None:
    files, log = three_segments()
    log.roll()
    since = log.end
    fill(log, 10)
    first, second, third, fourth = log.segments
    assert log.remove_unused(since, []) == [first, second]
    for segment in (first, second):
        files.delete(segment.name)
    opened = open_log(files.after_power_cut(how="nothing"), since)
    assert (opened.log.end, opened.found) == (since, [])
    log.sync()
    assert log.remove_unused(since, []) == [third]
    assert log.segments == [fourth]


def test_log_checks_its_invariants() -> None:
    _, log = three_segments()
    check_invariants(log)
    for segments, end, synced in (
        ([Segment(0, 10, 70), Segment(5, 20, 75)], 20, 20),
        ([Segment(0, 10, 70)], 20, 20),
        ([Segment(0, 10, 70)], 10, 11),
    ):
        wrong = Log(FaultyFiles(), bytes(16), segments, end)
        wrong.synced = synced
        with pytest.raises(AssertionError):
            check_invariants(wrong)


def sparse_for(log: Log, old: list[Segment]) -> tuple[Segment, str]:
    """Rewrite the `old` segments, and return the new segment and its file name."""
    rewriting = Rewrite(log, old, [segment.base + FRAME_HEADER for segment in old])
    list(rewriting)
    return rewriting.new, rewriting.file_name


def test_replacement_segment_is_readable_and_inherits_the_live_counts() -> None:
    _, log = three_segments(entries=4)
    positions = [segment.base + FRAME_HEADER for segment in log.segments]
    before = read_all(log, positions)
    old = log.segments[:2]
    new, file_name = sparse_for(log, old)
    log.replace(old, new, file_name)
    assert log.segments[0] is new
    assert len(log.segments) == 2
    assert (new.live_entries, new.live_bytes) == (8, 8)
    assert read_all(log, positions) == before
    check_invariants(log)


def test_failed_replacement_changes_nothing() -> None:
    files, log = three_segments()
    old = log.segments[:]
    new, file_name = sparse_for(log, old[:2])
    files.fail(kinds={"rename"})
    with pytest.raises(OSError, match="No space left"):
        log.replace(old[:2], new, file_name)
    assert log.segments == old


def test_replacement_is_used_if_the_rename_happened_but_was_not_synced() -> None:
    files, log = three_segments()
    positions = [segment.base + FRAME_HEADER for segment in log.segments]
    before = read_all(log, positions)
    old = log.segments[:2]
    new, file_name = sparse_for(log, old)
    files.fail(kinds={"rename"}, done=True)
    with pytest.raises(OSError, match="No space left"):
        log.replace(old, new, file_name)
    assert log.segments[0] is new
    assert read_all(log, positions) == before


# -- when writing fails


def test_failed_append_is_kept_and_written_by_a_later_sync() -> None:
    files, log = create()
    positions = fill(log, 10)
    log.sync()
    files.fail(times=None)
    with pytest.raises(OSError, match="No space left"):
        log.append([record.encode(1, body(1))])
    log.append([record.encode(1, body(2))])
    for _ in range(2):
        with pytest.raises(OSError, match="No space left"):
            log.sync()
        assert log.broken
    files.heal()
    log.sync()
    assert not log.broken
    assert (log.synced, log.unsynced) == (log.end, 0)
    assert [segment.base for segment in log.segments] == [0, log.segments[0].end]
    assert read_all(log, positions) == [body(0, 10)]
    left = open_log(files.after_power_cut(how="nothing"))
    assert left.payloads == [body(0, 10), body(1), body(2)]


def test_failed_roll_makes_the_next_sync_start_a_new_segment() -> None:
    for kind in ("sync", "resize", "open"):
        files, log = create()
        fill(log, 10)
        log.sync()
        log._close_active_file()
        files.fail(kinds={kind}, code=errno.EIO, drops=True)
        with pytest.raises(OSError, match="Input/output"):
            log.roll()
        assert log.broken
        fill(log, 20)
        log.roll()
        assert [segment.base for segment in log.segments] == [0, log.segments[0].end]
        assert files.list()[log.segments[0].name] == log.segments[0].size
        left = open_log(files.after_power_cut(how="nothing"))
        assert left.payloads == [body(0, 10), body(0, 20)]


# -- comparison with a list

STEPS = st.lists(
    st.one_of(
        st.lists(st.integers(0, 300), min_size=1, max_size=4),
        st.sampled_from(["sync", "roll", "reopen", "power cut", "fail", "heal"]),
    ),
    max_size=25,
)


class Pair:
    """A log, and the list of records that it must contain."""

    def __init__(self) -> None:
        self.files, self.log = create(segment_size=700)
        self.rows: list[tuple[int, int, bytes]] = []
        self.synced = 0

    def append(self, sizes: list[int]) -> None:
        encoded: list[bytes] = []
        position = self.log.end + FRAME_HEADER
        for size in sizes:
            row = (position, len(self.rows) % 255 + 1, body(len(self.rows), size))
            self.rows.append(row)
            encoded.append(record.encode(*row[1:]))
            position += len(encoded[-1])
        self.log.append(encoded)

    def do(self, step: str) -> None:
        if step == "sync":
            self.log.sync()
            self.synced = len(self.rows)
        elif step == "roll":
            self.log.roll()
            self.synced = len(self.rows)
        elif step == "fail":
            self.files.fail(at=len(self.rows) % 5, code=errno.EIO, part=17, drops=True)
        elif step == "heal":
            self.files.heal()
        else:
            self.reopen(power_cut=step == "power cut")

    def reopen(self, power_cut: bool) -> None:
        self.log.close()
        self.files = self.files.after_power_cut(1) if power_cut else self.files.after_kill()
        opened = open_log(self.files, segment_size=700)
        assert self.synced <= len(opened.found) <= len(self.rows)
        self.rows = self.rows[: len(opened.found)]
        assert opened.found == self.rows
        self.log, self.synced = opened.log, len(self.rows)


@given(STEPS)
def test_log_matches_a_list_model_for_any_sequence_of_operations(
    steps: list[str | list[int]],
) -> None:
    pair = Pair()
    for step in steps:
        try:
            pair.do(step) if isinstance(step, str) else pair.append(step)
        except OSError:
            assert pair.log.broken
        check_invariants(pair.log)
        if not pair.log.broken:
            found = pair.log.read([position for position, _, _ in pair.rows])
            assert found == [(kind, payload) for _, kind, payload in pair.rows]
    pair.files.heal()
    pair.do("sync")
    pair.reopen(power_cut=True)


def test_log_uses_the_default_segment_size() -> None:
    assert SEGMENT < Log(FaultyFiles(), bytes(16), [], 0).segment_size == 64 << 20
