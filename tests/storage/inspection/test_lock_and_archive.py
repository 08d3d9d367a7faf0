"""Offline access to a data directory: its lock, and the archive for the files that a repair
removes.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import pytest

from minibroker.errors import LogLocked
from minibroker.storage.inspection import DiskArchive, NotALog, open_directory

if TYPE_CHECKING:
    from pathlib import Path

NOON = datetime(2030, 5, 17, 12, 0, 5, tzinfo=UTC)


def test_a_directory_is_locked_while_it_is_open(tmp_path: Path) -> None:
    (tmp_path / "00000000000000000000.segment").write_bytes(b"x")
    with open_directory(str(tmp_path)) as files:
        assert files.list()["00000000000000000000.segment"] == 1
        with pytest.raises(LogLocked), open_directory(str(tmp_path)):
            pass
    with open_directory(str(tmp_path)):
        pass


@pytest.mark.parametrize("name", ["1.checkpoint", "2.segment", "lock"])
def test_any_log_file_identifies_a_data_directory(tmp_path: Path, name: str) -> None:
    with pytest.raises(NotALog, match="no segments or checkpoints"):
        open_directory(str(tmp_path)).__enter__()
    (tmp_path / name).write_bytes(b"")
    with open_directory(str(tmp_path)) as files:
        assert name in files.list()


def test_archive_is_created_on_first_use(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"1")
    archive = DiskArchive(str(tmp_path), NOON)
    removed = tmp_path / "removed-20300517T120005Z"
    assert archive.name == str(removed)
    assert not removed.exists()
    archive.add_files(["a"])
    archive.write_report("what was done\n")
    (tmp_path / "a").unlink()
    assert {each.name: each.read_bytes() for each in removed.iterdir()} == {
        "a": b"1",
        "report.txt": b"what was done\n",
    }


def test_second_archive_in_the_same_second_gets_another_name(tmp_path: Path) -> None:
    first, second = (DiskArchive(str(tmp_path), NOON) for _ in range(2))
    first.write_report("once")
    second.write_report("again")
    assert second.name == str(tmp_path / "removed-20300517T120005Z-2")


def test_files_are_copied_if_hard_links_are_unsupported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_links(*_: object) -> None:
        raise OSError("no links here")

    monkeypatch.setattr("pathlib.Path.hardlink_to", no_links)
    (tmp_path / "a").write_bytes(bytes(range(256)) * 5000)
    archive = DiskArchive(str(tmp_path), NOON)
    archive.add_files(["a"])
    assert (tmp_path / archive.name / "a").read_bytes() == (tmp_path / "a").read_bytes()
