"""Mostly unused segments are rewritten, which keeps disk usage close to the size of
the live data.
"""

from __future__ import annotations

import errno
from array import array
from itertools import count
from random import Random

import pytest

from faulty import FaultyFiles, PowerCut
from minibroker.errors import LogCorrupt
from minibroker.storage.segments import record, rewrite
from minibroker.storage.segments.filesystem import TEMP_SUFFIX
from minibroker.storage.segments.log import Log
from minibroker.storage.segments.rewrite import Rewrite, select_for_rewrite
from minibroker.storage.segments.segment import Index, Segment

from ...support.invariants import check_invariants
from .small_logs import IDENTITY, body, create, open_log, read_all

SIZE = 1 << 16
END = 1 << 40


class TrackedLog:
    """A log in which each live record has one reference."""

    def __init__(self, number: int, segment_size: int = 300, size: int = 50) -> None:
        self.files, self.log = create(segment_size)
        self.size = size
        self.weights: dict[int, int] = {}
        self.bodies: dict[int, bytes] = {}
        self.append(number)

    def append(self, number: int) -> None:
        for _ in range(number):
            position, payload = self.log.end + 32, body(len(self.bodies), self.size)
            self.log.append([record.encode(1, payload)])
            self.bodies[position] = payload
            self.weights[position] = len(payload) + record.HEADER_SIZE
            self.log.add_usage(position, 1, self.weights[position])
        self.log.sync()

    def drop(self, *positions: int) -> None:
        for position in positions:
            self.log.add_usage(position, -1, -self.weights.pop(position))

    def keep(self, numbers: set[int]) -> None:
        self.drop(*[each for number, each in enumerate(self.weights) if number not in numbers])

    def begin(self, old: list[Segment]) -> Rewrite:
        needed = [each for each in sorted(self.weights) if old[0].base <= each < old[-1].end]
        return Rewrite(self.log, old, needed)

    def rewrite(self, old: list[Segment]) -> Segment:
        rewriting = self.begin(old)
        list(rewriting)
        self.log.replace(old, rewriting.new, rewriting.file_name)
        for segment in old[1:]:
            self.files.delete(segment.name)
        return rewriting.new

    def check(self, log: Log | None = None) -> None:
        log = log or self.log
        check_invariants(log)
        assert read_all(log, list(self.weights)) == [self.bodies[each] for each in self.weights]


# -- selecting segments


def dense(base: int, weight: int, size: int = SIZE) -> Segment:
    return Segment(base, base + size, size, live_entries=int(weight > 0), live_bytes=weight)


def sparse(base: int, weight: int, basis: int, size: int = SIZE) -> Segment:
    index = Index(array("Q"), array("I"))
    return Segment(base, base + SIZE, size, index, 1, weight, basis)


def chosen(*segments: Segment, before: int = END) -> list[int]:
    """Return the indexes of the segments selected for a rewrite, never the log's last one."""
    last = dense(END - SIZE, 0)
    log = Log(FaultyFiles(), IDENTITY, [*segments, last], END, SIZE)
    found = select_for_rewrite(log, before)
    indexes = [log.segments.index(each) for each in found]
    assert indexes == list(range(indexes[0], indexes[0] + len(indexes))) if indexes else True
    assert len(segments) not in indexes
    return indexes


def test_half_live_segment_is_not_rewritten() -> None:
    assert chosen() == []
    assert chosen(dense(0, SIZE // 2), dense(SIZE, SIZE)) == []
    assert chosen(sparse(0, 50, 100, SIZE // 2)) == []
    assert select_for_rewrite(Log(FaultyFiles(), IDENTITY, [], 0), END) == []


def test_segment_is_rewritten_when_less_than_half_is_live() -> None:
    assert chosen(dense(0, SIZE // 2 - 1)) == [0]
    assert chosen(dense(0, SIZE), dense(SIZE, 0), dense(2 * SIZE, SIZE)) == [1]
    assert chosen(sparse(0, 49, 100, SIZE // 2)) == [0]


def test_adjacent_segments_are_merged_up_to_the_segment_size() -> None:
    third = SIZE // 3
    segments = [dense(number * SIZE, third) for number in range(7)]
    assert chosen(*segments) == [0, 1, 2]
    assert chosen(segments[0], dense(SIZE, SIZE), *segments[2:4]) == [2, 3]


def test_segment_that_ends_after_the_position_is_not_rewritten() -> None:
    segments = [dense(number * SIZE, 10) for number in range(4)]
    assert chosen(*segments, before=2 * SIZE) == [0, 1]
    assert chosen(*segments, before=2 * SIZE - 1) == [0]


def test_small_segments_are_merged_into_an_adjacent_rewrite() -> None:
    small = SIZE // 8 - 1
    segments = [sparse(number * SIZE, small, small, small) for number in range(3)]
    assert chosen(*segments) == []
    assert chosen(*segments, dense(3 * SIZE, 100)) == [0, 1, 2, 3]
    assert chosen(*segments, sparse(3 * SIZE, SIZE // 8, SIZE // 8, SIZE // 8)) == []


def test_many_small_segments_are_merged_on_their_own() -> None:
    segments = [sparse(number * SIZE, 100, 100, 200) for number in range(rewrite.SMALL_DIVISOR)]
    assert chosen(*segments) == list(range(rewrite.SMALL_DIVISOR))
    assert chosen(*segments[1:]) == []


def test_small_dense_segment_is_not_merged_for_its_size_alone() -> None:
    segments = [dense(number * SIZE, 90, 100) for number in range(rewrite.SMALL_DIVISOR)]
    assert chosen(*segments) == []


def test_merged_size_is_limited_by_the_index_offsets() -> None:
    # Each shared record has one reference left, so it counts little but is copied in full.
    size = rewrite.MAX_MERGED_BYTES // 4
    segments = [dense(number * size, 10, size) for number in range(9)]
    assert chosen(*segments) == [0, 1, 2, 3]


# -- rewriting


def test_rewrite_keeps_live_records_and_drops_the_rest() -> None:
    needed = TrackedLog(9)
    positions = list(needed.bodies)
    old = needed.log.segments[:3]
    needed.keep({0, 3, 4, 7, 8})
    needed.check()
    new = needed.rewrite(old)
    needed.check()
    assert (new.base, new.end, new.live_entries) == (0, old[-1].end, 3)
    assert new.live_bytes == new.initial_live_bytes == sum(segment.live_bytes for segment in old)
    assert needed.files.list()[new.name] == new.size
    assert len(needed.files.list()) == len(needed.log.segments) == 3
    with pytest.raises(LogCorrupt, match=f"no record at position {positions[1]}"):
        needed.log.read([positions[1]])


def test_a_sparse_segment_can_be_rewritten_again() -> None:
    needed = TrackedLog(20)
    needed.keep(set(range(0, 20, 2)))
    needed.rewrite(needed.log.segments[:3])
    needed.keep(set(range(0, 10, 3)))
    needed.rewrite(needed.log.segments[:4])
    needed.check()
    left = open_log(needed.files.after_power_cut(how="nothing"), needed.log.segments[1].base)
    needed.check(left.log)


def test_rewrite_without_live_records_gives_an_empty_segment() -> None:
    needed = TrackedLog(6)
    needed.keep({5})
    new = needed.rewrite(needed.log.segments[:2])
    assert (new.live_entries, new.live_bytes, new.initial_live_bytes) == (0, 0, 0)
    needed.check(open_log(needed.files, new.end).log)


def test_large_rewrite_is_copied_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rewrite, "SLICE_BYTES", 2000)
    needed = TrackedLog(150, 1 << 20, 100)
    needed.log.roll()
    needed.append(1)
    old = needed.log.segments[:1]
    rewriting = needed.begin(old)
    copied = list(rewriting)
    assert len(copied) == 3, "64 records are read at a time"
    assert sum(copied) == sum(list(needed.weights.values())[:-1])
    needed.log.replace(old, rewriting.new, rewriting.file_name)
    needed.check()


def test_rewrite_stops_at_corruption() -> None:
    needed = TrackedLog(6)
    file = needed.files.open(needed.log.segments[0].name)
    file.write(needed.log.segments[0].size - 30, b"\xff" * 3)
    file.close()
    with pytest.raises(LogCorrupt):
        list(needed.begin(needed.log.segments[:2]))


def test_rewrite_can_be_abandoned_at_any_point() -> None:
    needed = TrackedLog(6)
    needed.log.close()
    rewriting = needed.begin(needed.log.segments[:2])
    steps = iter(rewriting)
    next(steps)
    del steps
    assert needed.files.opened == []
    assert rewriting.file_name.endswith(TEMP_SUFFIX)
    needed.check()
    assert open_log(needed.files).superfluous == [rewriting.file_name]


def test_failed_rewrite_leaves_the_log_unchanged() -> None:
    for number in count():
        needed = TrackedLog(9)
        needed.keep({0, 3, 8})
        needed.log.close()
        segments = list(needed.log.segments)
        needed.files.fail(at=number, code=errno.EIO, part=10)
        rewriting = needed.begin(segments[:3])
        try:
            list(rewriting)
            needed.log.replace(rewriting.old, rewriting.new, rewriting.file_name)
        except OSError:
            assert needed.log.segments == segments
            assert needed.files.opened == []
            needed.check()
            needed.check(open_log(needed.files.after_kill()).log)
        else:
            assert number > 4
            return


def test_renamed_file_is_used_even_if_the_rename_was_not_synced() -> None:
    needed = TrackedLog(9)
    old = needed.log.segments[:3]
    needed.keep({0, 1, 3, 4, 5, 8})
    rewriting = needed.begin(old)
    list(rewriting)
    needed.files.fail(kinds={"rename"}, done=True, code=errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        needed.log.replace(old, rewriting.new, rewriting.file_name)
    needed.log.close()
    needed.check()
    assert needed.log.segments[0].live_entries == 5
    since = rewriting.new.end
    for seed in range(10):
        needed.check(open_log(needed.files.after_power_cut(seed), since).log)


@pytest.mark.integration
def test_rewrite_survives_a_power_cut_at_any_operation() -> None:
    for number in count():
        needed = TrackedLog(12)
        needed.keep({0, 3, 4, 7, 9, 10, 11})
        needed.rewrite(needed.log.segments[:2])
        since = needed.log.segments[3].base
        needed.files.stop_at(needed.files.count + number)
        try:
            needed.rewrite(needed.log.segments[:3])
        except PowerCut:
            ended = False
        else:
            ended = True
        for seed in range(15):
            left = needed.files.after_power_cut(seed)
            needed.check(open_log(left, since).log)
            needed.check(open_log(left, since).log)
        needed.check(open_log(needed.files.after_kill(), since).log)
        if ended:
            assert number > 4
            return


@pytest.mark.integration
@pytest.mark.parametrize("seed", range(5))
def test_compacted_log_is_at_most_twice_the_live_data_plus_the_last_segment(
    seed: int,
) -> None:
    random = Random(seed)
    needed = TrackedLog(0, segment_size=20_000, size=1000)
    for _ in range(40):
        needed.append(random.randrange(1, 30))
        share = random.choice((0.02, 0.1, 0.4))
        needed.drop(*[each for each in needed.weights if random.random() < share])
        for segment in needed.log.remove_unused(needed.log.end, []):
            needed.files.delete(segment.name)
        for rounds in count():
            old = select_for_rewrite(needed.log, needed.log.end)
            if not old:
                break
            assert rounds < 50
            needed.rewrite(old)
        others = needed.log.segments[:-1]
        assert (
            sum(each.size for each in others) <= 2.1 * sum(each.live_bytes for each in others) + 200
        )
        assert sum(needed.files.list().values()) <= 2.1 * needed.log.live_bytes + 2 * 20_000
        needed.check()
    assert len(needed.log.segments) > 2
    since = needed.log.segments[-1].base
    needed.check(open_log(needed.files.after_power_cut(seed), since, 20_000).log)
