"""The problems that `check` reports, and its agreement with a broker that opens the same files."""

from __future__ import annotations

from itertools import combinations_with_replacement

import pytest

from faulty import FaultyFiles
from minibroker.errors import LogCorrupt, LogVersionUnknown
from minibroker.storage.inspection import check
from minibroker.storage.journal.checkpoint import checkpoint_name
from minibroker.storage.segments.segment import HEADER_SIZE, Segment, encode_header

from .logs import checkpoint_of, counted, damaged, segments_of, small_log, sparse_of

Contents = dict[str, bytes]


def test_intact_log_has_no_problems_and_correct_counts(whole: Contents) -> None:
    report = check(FaultyFiles(whole))
    assert report.problems == []
    assert report.segments == len(segments_of(whole))
    assert report.size == sum(len(whole[name]) for name in segments_of(whole))
    assert report.queues == 4
    assert report.checkpoint == checkpoint_of(whole)
    assert report.torn is None
    assert report.messages == sum(counted(FaultyFiles(whole)).values()) + 6  # 6 are delayed


def test_empty_directory_is_an_intact_empty_log() -> None:
    report = check(FaultyFiles())
    assert report.problems == []
    assert list(report.summary())[-1] == "newest checkpoint: none"


def test_check_finds_every_flipped_bit_that_a_broker_finds(running: Contents, every: int) -> None:
    for name, data in running.items():
        used = len(data.rstrip(b"\0"))
        for offset in range(0, used, 11 * every):
            files = FaultyFiles(damaged(running, name, offset, 1 << (offset % 8)))
            problems = check(files).problems
            try:
                counted(files)
            except LogCorrupt:
                assert problems, f"{name}, offset {offset}: a broker rejects the log"
            else:
                assert not problems, f"{name}, offset {offset}: a broker opens it: {problems}"


@pytest.mark.parametrize("log", ["whole", "running"])
def test_check_agrees_with_opening_for_any_missing_files(
    log: str, request: pytest.FixtureRequest
) -> None:
    contents: Contents = request.getfixturevalue(log)
    refused = 0
    for missing in combinations_with_replacement(contents, 2):
        left = {name: data for name, data in contents.items() if name not in missing}
        problems = check(FaultyFiles(left)).problems
        try:
            counted(FaultyFiles(left))
        except LogCorrupt as error:
            refused += 1
            assert problems, f"without {missing}: {error}"
        else:
            assert not problems, f"without {missing}: {problems[0]}"
    assert refused > 2


def test_log_with_a_missing_checkpoint_is_corrupt(whole: Contents) -> None:
    left = {name: data for name, data in whole.items() if name != checkpoint_of(whole)}
    with pytest.raises(LogCorrupt) as refused:
        counted(FaultyFiles(left))
    assert str(refused.value) in map(str, check(FaultyFiles(left)).problems)


def test_a_check_changes_nothing(whole: Contents) -> None:
    files = FaultyFiles(damaged(whole, sparse_of(whole), 100))
    before = files.contents()
    check(files)
    assert files.contents() == before
    assert files.count == 0
    assert files.opened == []


def test_all_problems_are_reported_with_file_and_offset(whole: Contents) -> None:
    first, second, *_ = segments_of(whole)
    contents = damaged(damaged(whole, second, 100), checkpoint_of(whole), 300)
    contents = damaged(contents, first, 9)
    problems = check(FaultyFiles(contents)).problems
    assert {problem.file for problem in problems} >= {first, second, checkpoint_of(whole)}
    assert f"{first}, offset 0: the segment header is corrupt" in map(str, problems)


def test_torn_write_is_not_corruption(running: Contents) -> None:
    last = segments_of(running)[-1]
    used = len(running[last].rstrip(b"\0"))
    report = check(FaultyFiles({**running, last: running[last][: used - 20]}))
    assert report.problems == []
    assert report.torn is not None
    assert report.torn[0] == last
    assert any(line.startswith(f"torn write: {last}, offset ") for line in report.summary())


def test_missing_segment_after_the_checkpoint_is_reported_as_a_gap() -> None:
    contents = small_log(vhosts=100)
    assert check(FaultyFiles(contents)).problems == []
    names = segments_of(contents)
    for name in names[:-1]:
        problems = check(FaultyFiles({**contents, name: b""})).problems
        assert problems
        rest = {each: contents[each] for each in names if each != name}
        gap = f"{name}, offset 0: the log has a gap: a segment is missing"
        assert gap in map(str, check(FaultyFiles(rest)).problems)


def test_missing_segment_before_the_checkpoint_is_reported_through_its_entries(
    whole: Contents,
) -> None:
    name = sparse_of(whole)
    contents = {each: data for each, data in whole.items() if each != name}
    problems = check(FaultyFiles(contents)).problems
    assert problems
    assert all("no segment contains position" in problem.reason for problem in problems)
    assert all("'jobs' in vhost '/'" in problem.reason for problem in problems)


def test_segment_of_another_broker_is_reported(whole: Contents) -> None:
    name = segments_of(whole)[-1]
    base = int(name.partition(".")[0])
    header = encode_header(Segment(base, base, HEADER_SIZE), b"another broker's")
    contents = {**whole, name: header + whole[name][HEADER_SIZE:]}
    whats = {problem.reason for problem in check(FaultyFiles(contents)).problems}
    assert "the segment belongs to another broker's log" in whats


def test_obsolete_files_are_not_corruption(whole: Contents) -> None:
    contents = {**whole, "00000000000000000000.segment.tmp": b"x", checkpoint_name(1): b"y"}
    report = check(FaultyFiles(contents))
    assert report.problems == []
    assert list(report.summary())[-1] == (
        f"obsolete files: 00000000000000000000.segment.tmp, {checkpoint_name(1)}"
    )


def test_newer_format_version_is_rejected(whole: Contents) -> None:
    name = segments_of(whole)[0]
    base = int(name.partition(".")[0])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("minibroker.storage.segments.segment.VERSION", 99)
        header = encode_header(Segment(base, base, HEADER_SIZE), bytes(16))
    with pytest.raises(LogVersionUnknown, match="format version 99"):
        check(FaultyFiles({**whole, name: header}))
