"""A checkpoint file is either read back exactly as it was written, or rejected."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING
from zlib import crc32

import pytest

from faulty import FaultyFiles
from minibroker.errors import LogCorrupt, LogVersionUnknown
from minibroker.storage.journal import checkpoint as module
from minibroker.storage.journal.checkpoint import checkpoint_name, find, is_checkpoint, read, write

if TYPE_CHECKING:
    from minibroker.storage.journal.journal_records import JournalRecord

IDENTITY = bytes(range(16))
NAME = checkpoint_name(77)
RECORDS: list[JournalRecord] = [(16, b"one"), (17, b""), (18, bytes(500))]


@pytest.fixture
def files() -> FaultyFiles:
    """Return a disk with a checkpoint of `RECORDS` at position 77."""
    files = FaultyFiles()
    write(files, 77, IDENTITY, RECORDS)
    return files


def contents(files: FaultyFiles, name: str = NAME) -> list[JournalRecord]:
    return [(kind, payload) for _, kind, payload in read(files, name).records()]


def test_checkpoint_round_trips(files: FaultyFiles) -> None:
    found = read(files, NAME)
    assert (found.position, found.identity) == (77, IDENTITY)
    assert found.data == files.contents()[NAME]
    assert contents(files) == RECORDS
    assert not files.opened


@pytest.mark.parametrize("piece", [1, 10, 400])
def test_large_checkpoint_is_written_in_chunks(monkeypatch: pytest.MonkeyPatch, piece: int) -> None:
    monkeypatch.setattr(module, "CHUNK_SIZE", piece)
    files = FaultyFiles()
    size = write(files, 77, IDENTITY, RECORDS)
    assert size == len(files.contents()[NAME])
    assert sum(each.startswith("write") for each in files.history) > 1
    assert contents(files) == RECORDS


def test_empty_checkpoint_is_valid() -> None:
    files = FaultyFiles()
    write(files, 0, IDENTITY, [])
    assert contents(files, checkpoint_name(0)) == []


def test_checkpoint_is_atomic_across_a_power_cut() -> None:
    for stop in range(20):
        files = FaultyFiles()
        files.stop_at(stop)
        written = False
        try:
            write(files, 77, IDENTITY, RECORDS)
            written = True
        except BaseException as error:  # noqa: BLE001 -- the power cut
            assert type(error).__name__ == "PowerCut"
        for seed in range(10):
            left = files.after_power_cut(seed)
            names = find(left)
            assert names in ([[NAME]] if written else [[NAME], []])
            for name in names:
                assert contents(left, name) == RECORDS


@pytest.mark.parametrize("kind", ["create", "write", "sync", "rename"])
def test_failed_write_leaves_no_checkpoint(kind: str) -> None:
    files = FaultyFiles()
    files.fail(kinds={kind})
    with pytest.raises(OSError):  # noqa: PT011 -- any
        write(files, 77, IDENTITY, RECORDS)
    assert find(files) == []
    assert not files.opened


def test_every_changed_byte_is_detected(files: FaultyFiles) -> None:
    whole = files.contents()[NAME]
    for offset in range(len(whole)):
        flipped = whole[:offset] + bytes([whole[offset] ^ 1]) + whole[offset + 1 :]
        with pytest.raises((LogCorrupt, LogVersionUnknown)) as caught:
            contents(FaultyFiles({NAME: flipped}))
        assert NAME in str(caught.value)


def test_every_missing_or_extra_byte_is_detected(files: FaultyFiles) -> None:
    whole = files.contents()[NAME]
    for size in range(len(whole)):
        with pytest.raises(LogCorrupt):
            contents(FaultyFiles({NAME: whole[:size]}))
    with pytest.raises(LogCorrupt, match="has no valid end record"):
        contents(FaultyFiles({NAME: whole + b"\0"}))


def test_newer_version_is_rejected_with_its_number(files: FaultyFiles) -> None:
    whole = files.contents()[NAME]
    fields = bytearray(whole[: module.HEADER_SIZE - 4])
    struct.pack_into("<H", fields, 8, module.VERSION + 1)
    newer = bytes(fields) + struct.pack("<I", crc32(fields)) + whole[module.HEADER_SIZE :]
    with pytest.raises(LogVersionUnknown, match=f"{NAME} has format version {module.VERSION + 1}"):
        read(FaultyFiles({NAME: newer}), NAME)


def test_checkpoint_under_the_wrong_name_is_corrupt(files: FaultyFiles) -> None:
    other = checkpoint_name(78)
    with pytest.raises(LogCorrupt, match="the checkpoint header is corrupt"):
        read(FaultyFiles({other: files.contents()[NAME]}), other)


def test_find_lists_only_checkpoints_newest_first() -> None:
    names = [checkpoint_name(number) for number in (5, 1000, 20)]
    others = ["lock", "5.segment", "x.checkpoint", ".checkpoint", f"{names[0]}.tmp", "٣.checkpoint"]
    files = FaultyFiles(dict.fromkeys([*names, *others], b""))
    assert find(files) == [names[1], names[2], names[0]]
    assert not any(map(is_checkpoint, others))
